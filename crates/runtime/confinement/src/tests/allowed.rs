//! What workers and the compiler need still works under confinement.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{ptr, thread};

use rustix::fs::{Dir, FlockOperation, fcntl_lock};
use rustix::mm::{self, Advice, MapFlags, MprotectFlags, ProtFlags};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::in_child;
use crate::{Profile, Support, confine};

#[test]
fn compiler_uses_threads_and_memory() {
    in_child("allowed::compiler_uses_threads_and_memory", || {
        let support = Support::detect();
        assert_eq!(confine(Profile::Compiler).unwrap(), support.level());
        thread::available_parallelism().unwrap();
        let thread = thread::Builder::new().name("compile".into()).spawn(|| vec![1_u8; 8 << 20]).unwrap();
        println!("{}", thread.join().unwrap().len());
        assert!(UnixStream::pair().is_err());
    });
}

#[test]
fn worker_runs_tokio() {
    in_child("allowed::worker_runs_tokio", || {
        confine(Profile::Worker).unwrap();
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let (mut near, mut far) = tokio::net::UnixStream::pair().unwrap();
            assert!(tokio::time::timeout(Duration::from_millis(1), near.read_u8()).await.is_err());
            tokio::spawn(async move { far.write_u8(7).await.unwrap() });
            assert_eq!(near.read_u8().await.unwrap(), 7);
            let limit = tokio::task::spawn_blocking(|| getrlimit(Resource::Nofile)).await.unwrap();
            assert!(limit.current > Some(0));
        });
    });
}

#[test]
fn worker_uses_open_files_and_maps_code() {
    in_child("allowed::worker_uses_open_files_and_maps_code", || {
        let file = File::create_new("db").unwrap();
        let dir = File::open(".").unwrap();
        // The standard library now assumes that `statx` works.
        file.metadata().unwrap();
        confine(Profile::Worker).unwrap();
        file.set_len(100).unwrap();
        file.try_clone().unwrap().write_all_at(&[7], 0).unwrap();
        file.sync_all().unwrap();
        assert_eq!(file.metadata().unwrap().len(), 100);
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        assert!(Dir::new(dir).unwrap().any(|entry| entry.unwrap().file_name() == c"db"));
        let bytes = rustix::param::page_size();
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: both mappings are new, and nothing else refers to them.
        unsafe {
            let shared = mm::mmap(ptr::null_mut(), bytes, access, MapFlags::SHARED, &file, 0).unwrap();
            assert_eq!(shared.cast::<u8>().read(), 7);
            let code = mm::mmap_anonymous(ptr::null_mut(), bytes, access, MapFlags::PRIVATE).unwrap();
            mm::mprotect(code, bytes, MprotectFlags::READ | MprotectFlags::EXEC).unwrap();
            mm::madvise(code, bytes, Advice::LinuxDontNeed).unwrap();
        }
    });
}
