use super::super::testing::poll_once;
use super::*;
use crate::cache::testing::MemFile;

/// Returns a 16-page file filled with the byte 1, in which the given pages are unreadable.
fn file(unreadable: impl IntoIterator<Item = u64>) -> MemFile {
    let file = MemFile::new(vec![1; 16 << 12]);
    file.make_unreadable(unreadable);
    file
}

fn read(
    around: &mut TolerantReader,
    file: &MemFile,
    offset: u64,
    len: usize,
) -> Result<Bytes, DiskError> {
    poll_once(around.read_bytes(file, offset, len))
}

#[test]
fn read_substitutes_the_marker_byte_only_for_unreadable_pages() {
    let (file, mut around) = (file([2, 15]), TolerantReader::default());
    let bytes = read(&mut around, &file, 4_000, 12_000).unwrap();
    assert_eq!(bytes.len(), 12_000);
    for (at, byte) in (4_000_u64..).zip(&bytes) {
        assert_eq!(*byte, if at / PAGE_BYTES == 2 { UNREADABLE } else { 1 }, "{at}");
    }
    assert!(around.error_in(4_000, 4_192).is_none());
    assert!(around.error_in(4_000, 4_193).is_some());
    assert!(around.error_in(12_288, u64::MAX).is_none(), "that was not asked for");
    assert_eq!(around.end_of_unreadable(9_000), Some(12_288));
    assert_eq!(around.end_of_unreadable(12_288), None);
}

#[test]
fn page_by_page_read_stops_at_the_end_of_the_file() {
    let (file, mut around) = (file([3]), TolerantReader::default());
    assert_eq!(read(&mut around, &file, 0, 1 << 20).unwrap().len(), 16 << 12);
}

#[test]
fn unreadable_pages_are_skipped_only_after_another_read_of_the_file_has_succeeded() {
    let (file, mut around) = (file(1..16), TolerantReader::default());
    read(&mut around, &file, 4_096, 60_000).unwrap_err();
    read(&mut around, &file, 0, 10).unwrap();
    assert_eq!(read(&mut around, &file, 4_096, 60_000).unwrap(), vec![UNREADABLE; 60_000]);
}

#[test]
fn too_many_unreadable_pages_are_an_error() {
    let pages = u64::try_from(MAX_UNREADABLE_PAGES).unwrap() + 2;
    let len = usize::try_from(pages * PAGE_BYTES).unwrap();
    let file = MemFile::new(vec![1; len]);
    file.make_unreadable(1..pages);
    read(&mut TolerantReader::default(), &file, 0, len).unwrap_err();
    let less = len - usize::try_from(PAGE_BYTES).unwrap();
    assert_eq!(read(&mut TolerantReader::default(), &file, 0, less).unwrap().len(), less);
}
