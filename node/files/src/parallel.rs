//! Runs file operations in parallel on a few threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::thread;

/// Beyond a few threads the disk is the bottleneck, and the services on the host need the other
/// cores.
const THREADS_MAX: usize = 4;

/// More batches balance the load better, so that the threads finish closer together.
const BATCHES_PER_THREAD: usize = 32;

/// Cached, because `available_parallelism` reads several files.
static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX));

/// Like [`map_indices`], over the items of a slice.
pub fn map_items<I: Sync, T: Send, E: Send>(
    items: &[I],
    work: impl Fn(&I) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let results = map_indices(items.len(), |index| items.get(index).map(&work).transpose())?;
    Ok(results.into_iter().flatten().collect())
}

/// Calls `work` for each index in `0..count`, and returns the results in index order. Stops at the
/// first error.
pub fn map_indices<T: Send, E: Send>(
    count: usize,
    work: impl Fn(usize) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let threads = THREADS.min(count);
    // Each thread takes a batch of adjacent items, because threads that create files in the same
    // directory would block each other.
    let batch_size = (count / (*THREADS * BATCHES_PER_THREAD)).max(1);
    let next_index = AtomicUsize::new(0);
    let batches_and_error = Mutex::new((Vec::new(), None));
    let worker = || {
        loop {
            let batch_start = next_index.fetch_add(batch_size, Ordering::Relaxed);
            if batch_start >= count {
                return;
            }
            let result: Result<Vec<T>, E> =
                (batch_start..count.min(batch_start + batch_size)).map(&work).collect();
            let mut guard = batches_and_error.lock().unwrap_or_else(PoisonError::into_inner);
            match result {
                Ok(values) => guard.0.push((batch_start, values)),
                Err(error) => {
                    next_index.store(count, Ordering::Relaxed);
                    guard.1.get_or_insert(error);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(worker);
        }
        worker();
    });
    let (mut results, error) =
        batches_and_error.into_inner().unwrap_or_else(PoisonError::into_inner);
    if let Some(error) = error {
        return Err(error);
    }
    results.sort_by_key(|(index, _)| *index);
    Ok(results.into_iter().flat_map(|(_, values)| values).collect())
}

/// Walks a tree breadth-first. `visit` returns an item's children and its result.
pub fn walk_breadth_first<I: Send + Sync, T: Send, E: Send>(
    root: I,
    visit: impl Fn(&I) -> Result<(Vec<I>, T), E> + Sync,
) -> Result<Vec<T>, E> {
    let (mut level, mut results) = (vec![root], Vec::new());
    while !level.is_empty() {
        for (children, result) in map_items(&std::mem::take(&mut level), &visit)? {
            level.extend(children);
            results.push(result);
        }
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    #[test]
    fn results_keep_their_order_and_an_error_stops_the_work() {
        let squares = super::map_indices(100, |n| Ok::<_, ()>(n * n)).unwrap();
        assert_eq!(squares, (0..100).map(|n| n * n).collect::<Vec<_>>());
        assert_eq!(super::map_indices(100, |n| if n == 50 { Err(n) } else { Ok(()) }), Err(50));
        assert_eq!(super::map_indices(0, |_| Ok::<_, ()>(())), Ok(vec![]));
    }
}
