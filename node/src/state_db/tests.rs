use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::id::LogIndex;
use baton_base::rng::Rng;

use super::*;

/// Writes a state in many commits. Returns it with the bytes of its file, as a killed daemon and a
/// stopped one leave them.
fn written_state(path: &Path) -> (BTreeMap<DiskKey, DiskValue>, [Vec<u8>; 2]) {
    let (writer, mut results) = StateWriter::start(path).unwrap();
    let mut state = BTreeMap::new();
    for number in 1..=40_u8 {
        let entry = (DiskKey::Entry(LogIndex(number.into())), DiskValue::from([number; 300]));
        let writes = [entry, (DiskKey::HardState, [number; 8].into())];
        state.extend(writes.clone());
        let (token, writes) = (WriteToken(number.into()), writes.map(|(key, it)| (key, Some(it))));
        writer.write(WriteBatch { token, writes: writes.into() });
        assert_eq!(results.blocking_recv(), Some(Ok(token)));
    }
    // The same commit as that of an idle writer, but with a confirmation to wait for.
    writer.write(WriteBatch { token: WriteToken(41), writes: Vec::new() });
    assert_eq!(results.blocking_recv(), Some(Ok(WriteToken(41))));
    let killed = std::fs::read(path).unwrap();
    drop(writer);
    (state, [killed, std::fs::read(path).unwrap()])
}

#[test]
fn damaged_file_gives_the_right_state_or_none() {
    let directory = tempfile::tempdir().unwrap();
    let (path, mut rng) = (directory.path().join(STATE_FILE), Rng::new(1));
    let (state, files) = written_state(&path);
    let mut refusals = 0;
    for (round, intact) in files.iter().cycle().take(200).enumerate() {
        // Most of the file is unused, and a flip there would show nothing.
        let used = Vec::from_iter((0..intact.len()).filter(|at| intact[*at] != 0));
        let mut bytes = intact.clone();
        match round / 2 % 5 {
            0 => bytes.truncate(1 + rng.below(bytes.len() as u64 - 1) as usize),
            1 => bytes[rng.below(320) as usize] ^= 1 << rng.below(8), // redb's header
            _ => bytes[*rng.pick(&used).unwrap()] ^= 1 << rng.below(8),
        }
        std::fs::write(&path, &bytes).unwrap();
        match read_copy(&path) {
            Ok(found) => assert!(found == state, "round {round} has read another state"),
            Err(StateDbError::Damaged { .. }) => refusals += 1,
            Err(error) => panic!("round {round}: {error}"),
        }
        assert!(std::fs::read(&path).unwrap() == bytes);
    }
    assert!((50..200).contains(&refusals), "{refusals}");
}

#[test]
fn dropped_writer_has_closed_the_database() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(STATE_FILE);
    written_state(&path);
    // This fails for a file that is locked or needs a repair.
    redb::ReadOnlyDatabase::open(&path).unwrap();
}

#[test]
fn failed_write_is_reported_and_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("later").join(STATE_FILE);
    let (writer, mut results) = StateWriter::start(&path).unwrap();
    let value = DiskValue::from([7]);
    let writes = vec![(DiskKey::HardState, Some(value.clone()))];
    writer.write(WriteBatch { token: WriteToken(1), writes });
    let fault = results.blocking_recv().unwrap().unwrap_err().to_string();
    assert!(fault.contains("No such file or directory"), "{fault}");
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    let token = std::iter::from_fn(|| results.blocking_recv()).find_map(Result::ok);
    assert_eq!(token, Some(WriteToken(1)));
    drop(writer);
    assert_eq!(read_copy(&path).unwrap(), [(DiskKey::HardState, value)].into());
}
