//! Waits for a condition by polling it, with a timeout.

use std::time::{Duration, Instant};

/// Attempts of a change while other changes get in first. A time limit would allow a slow attempt
/// no second one.
const CONFLICT_ATTEMPTS_MAX: u32 = 20;
const CONFLICT_DELAY: Duration = Duration::from_millis(250);

/// Why a check has no result.
pub enum Unmet<E> {
    /// The condition may still come true. The wait ends with this error at its timeout.
    NotYet(E),
    /// Waiting cannot help. `?` leads here.
    Failed(E),
}

impl<E> From<E> for Unmet<E> {
    fn from(error: E) -> Self {
        Self::Failed(error)
    }
}

/// Returns the pause before the next poll. A short wait ends promptly, and a long one costs little.
pub fn poll_interval(waited: Duration) -> Duration {
    (waited / 8).clamp(Duration::from_millis(50), Duration::from_secs(1))
}

/// Repeats `observe` until its value `is_final`, or until the timeout. Returns the last value.
pub async fn observe_until<T, F: Future<Output = T>>(
    timeout: Duration,
    mut observe: impl FnMut() -> F,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let started = Instant::now();
    loop {
        let value = observe().await;
        if is_final(&value) || started.elapsed() >= timeout {
            return value;
        }
        drop(value);
        tokio::time::sleep(poll_interval(started.elapsed())).await;
    }
}

/// Repeats `check` while it returns [`Unmet::NotYet`], until the timeout.
pub async fn wait_until<T, E, F: Future<Output = Result<T, Unmet<E>>>>(
    timeout: Duration,
    check: impl FnMut() -> F,
) -> Result<T, E> {
    finish(observe_until(timeout, check, |result| !matches!(result, Err(Unmet::NotYet(_)))).await)
}

/// Like [`wait_until`], for a thread that may block.
pub fn block_until<T, E>(
    timeout: Duration,
    mut check: impl FnMut() -> Result<T, Unmet<E>>,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match check() {
            Err(Unmet::NotYet(_)) if started.elapsed() < timeout => {
                std::thread::sleep(poll_interval(started.elapsed()))
            }
            result => return finish(result),
        }
    }
}

/// Repeats a change, which reads what it replaces anew each time, while it ends in a conflict.
pub async fn retry_while<T, E, F: Future<Output = Result<T, E>>>(
    is_conflict: impl Fn(&E) -> bool,
    mut change: impl FnMut() -> F,
) -> Result<T, E> {
    for _ in 1..CONFLICT_ATTEMPTS_MAX {
        match change().await {
            Err(error) if is_conflict(&error) => {}
            result => return result,
        }
        tokio::time::sleep(CONFLICT_DELAY).await;
    }
    change().await
}

/// Returns `Ok` if the condition holds, and otherwise the error for the timeout.
pub fn require<E>(condition: bool, error: impl FnOnce() -> E) -> Result<(), Unmet<E>> {
    if condition { Ok(()) } else { Err(Unmet::NotYet(error())) }
}

fn finish<T, E>(result: Result<T, Unmet<E>>) -> Result<T, E> {
    result.map_err(|(Unmet::NotYet(error) | Unmet::Failed(error))| error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_conflict_is_repeated_and_a_limited_number_of_times() {
        for (error, expected) in [("refused", 1), ("conflict", CONFLICT_ATTEMPTS_MAX)] {
            let mut attempts = 0;
            let change = || {
                attempts += 1;
                std::future::ready(Err::<(), _>(error))
            };
            assert_eq!(retry_while(|error| *error == "conflict", change).await, Err(error));
            assert_eq!(attempts, expected);
        }
    }

    #[test]
    fn wait_ends_with_the_result_a_failure_or_the_last_message() {
        let wait = |timeout, last: fn() -> Result<u8, Unmet<&'static str>>| {
            let mut results = [last(), Err(Unmet::NotYet("first"))].into_iter().rev();
            block_until(timeout, || results.next().unwrap())
        };
        assert_eq!(wait(Duration::MAX, || Ok(7)), Ok(7));
        assert_eq!(wait(Duration::MAX, || Err("broken")?), Err("broken"));
        assert_eq!(wait(Duration::ZERO, || Ok(7)), Err("first"));
    }
}
