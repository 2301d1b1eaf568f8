use super::*;
use crate::codec::stored_event::{GENESIS, chain};

fn event(number: u64) -> Vec<u8> {
    format!("event {number} ")
        .repeat(number as usize % 90)
        .into_bytes()
}

#[test]
fn a_segment_returns_its_events() {
    let dir = tempfile::tempdir().unwrap();
    let folder = SegmentFolder::open(dir.path()).unwrap();
    let (first, last) = (11, 4_000);
    let previous = chain(&GENESIS, b"before");
    let mut writer = SegmentWriter::begin(folder.dir().unwrap(), first, previous).unwrap();
    let mut hash = previous;
    for number in first..=last {
        writer.push(&event(number)).unwrap();
        hash = chain(&hash, &event(number));
    }
    assert_eq!(writer.hash(), hash);
    writer.finish(&folder).unwrap();
    let get = |last, hash| folder.get(SegmentId { first, last, hash }).unwrap();
    assert!(get(last - 1, hash).is_none() && get(last, previous).is_none());
    let file = get(last, hash).unwrap();
    assert_eq!(
        (file.range(), file.hashes()),
        ((first, last), (previous, hash))
    );
    let all = file.events(first, usize::MAX, usize::MAX).unwrap();
    assert_eq!(all.len() as u64, last - first + 1);
    assert!(
        all.iter()
            .zip(first..)
            .all(|(stored, number)| { stored.position == number && stored.bytes == event(number) })
    );
    assert_eq!(
        file.events(3_990, 3, usize::MAX).unwrap(),
        all[3_979..3_982]
    );
    assert_eq!(file.events(500, 10, 0).unwrap(), all[489..490]);
    assert_eq!(file.events(last + 1, 10, 10).unwrap(), []);
    // In a shared folder, another node may be writing an unfinished file. Otherwise, a crash has left it.
    let unfinished = SegmentWriter::begin(dir.path(), 5_000, hash).unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let link = elsewhere.path().join("archive");
    std::os::unix::fs::symlink(dir.path(), &link).unwrap();
    for (path, files) in [(link.as_path(), 2), (dir.path(), 1)] {
        let reopened = SegmentFolder::open(path).unwrap();
        assert!(reopened.find(SegmentId { first, last, hash }).is_some());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), files);
    }
    drop(unfinished);
    let unfinished = SegmentWriter::begin(dir.path(), 5_000, hash).unwrap();
    drop(unfinished);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_segment_must_have_events() {
    let dir = tempfile::tempdir().unwrap();
    let writer = SegmentWriter::begin(dir.path(), 1, GENESIS).unwrap();
    assert!(
        writer
            .finish(&SegmentFolder::open_read_only(dir.path()))
            .is_err()
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
