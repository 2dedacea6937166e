use bytes::{Bytes, BytesMut};

use super::*;
use crate::sim::{Fault, OpFault, SimConfig, SimHost, Target, run_with};
use crate::{DiskOp, Io};

/// Runs `body` with a cache of four files and handles to `count` files, which contain their own paths.
fn with_files(count: usize, body: impl AsyncFnOnce(&SimHost, &Io, Vec<Arc<dyn File>>)) {
    let config = SimConfig { least_knobs: &["disk.closable_files"], ..SimConfig::default() };

    run_with(1, config, |host| async move {
        let (io, mut files) = (host.boot(), Vec::new());
        for path in (0..count).map(|nth| format!("/{nth}")) {
            host.put_file(&path, path.as_bytes());
            files.push(io.disk().open_closable(path.as_ref(), OpenOptions::WRITE).await.unwrap());
        }
        body(&host, &io, files).await;
        assert_eq!(host.open_handles(), 0);
    });
}

async fn content(file: &Arc<dyn File>) -> Option<String> {
    let (bytes, read) = file.read_at(BytesMut::zeroed(9), 0).await;
    read.ok().map(|_| String::from_utf8(bytes.to_vec()).unwrap())
}

async fn read_all(files: &[Arc<dyn File>]) {
    for (nth, file) in files.iter().enumerate() {
        assert_eq!(content(file).await, Some(format!("/{nth}")));
    }
}

#[test]
fn handles_keep_their_files_through_renames_and_removals() {
    with_files(20, async |host, io, files| {
        io.disk().rename("/1".as_ref(), "/2".as_ref()).await.unwrap();
        io.disk().remove("/3".as_ref()).await.unwrap();
        host.put_file("/3", b"new");
        for _ in 0..2 {
            read_all(&files).await;
            assert_eq!(host.open_handles(), 4);
        }
    });
}

#[test]
fn a_read_that_races_with_a_replacement_returns_the_old_file() {
    with_files(40, async |host, io, files| {
        for (nth, file) in files.iter().enumerate() {
            let path = format!("/{nth}");
            host.put_file("/new", b"new");
            let fault = OpFault::Stall(std::time::Duration::from_secs(1));
            host.inject(Fault::On { op: DiskOp::Open, target: Target::Any, after: 0, fault });
            let rename = io.disk().rename("/new".as_ref(), path.as_ref());
            assert_eq!(tokio::join!(content(file), rename), (Some(path.clone()), Ok(())));
        }
    });
}

#[test]
fn a_changed_file_stays_open_until_it_is_synced() {
    with_files(20, async |host, _, files| {
        for file in &files {
            file.write_all_at(vec![Bytes::from("/")], 0).await.unwrap();
        }
        assert_eq!(host.open_handles(), 20);
        for file in &files {
            file.sync_data().await.unwrap();
        }
    });
}

#[test]
fn removing_many_files_pins_a_bounded_number_and_never_mixes_them_up() {
    with_files(3 * PINNED_FILES, async |host, io, files| {
        for (nth, file) in files.iter().enumerate() {
            let path = format!("/{nth}");
            io.disk().remove(path.as_ref()).await.unwrap();
            host.put_file(&path, b"new");
            assert_eq!(content(file).await, (nth < PINNED_FILES).then_some(path));
        }
        assert_eq!(host.open_handles(), PINNED_FILES as u64);
    });
}

#[test]
fn a_read_closes_other_files_when_descriptors_run_out() {
    with_files(20, async |host, _, files| {
        let fault = OpFault::Errno(24);
        host.inject(Fault::On { op: DiskOp::Open, target: Target::Any, after: 0, fault });
        assert_eq!(content(&files[9]).await.unwrap(), "/9");
        assert_eq!(host.open_handles(), 3);
    });
}
