//! The preparation of a child, and kernels that lack a feature.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::IntoRawFd as _;

use rustix::process::{self, Resource, Signal};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use super::in_child;
use crate::{Level, Profile, Support, confine, die_with_parent, ignore_termination_signals, prepare_child};

// Threat model: Worker confinement
#[test]
fn child_is_prepared() {
    in_child("setup::child_is_prepared", || {
        let inherited = File::open(".").unwrap().into_raw_fd();
        prepare_child().unwrap();
        assert!(fs::read_link(format!("/proc/self/fd/{inherited}")).is_err());
        assert!(matches!(process::getrlimit(Resource::Core).maximum, Some(0 | 1)));
        ignore_termination_signals();
        for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
            process::kill_process(process::getpid(), signal).unwrap();
        }
    });
}

#[test]
fn other_layers_apply_without_seccomp() {
    in_child("setup::other_layers_apply_without_seccomp", || {
        fs::write("key", "secret").unwrap();
        disable(libc::SYS_seccomp);
        die_with_parent().unwrap();
        let has_landlock = Support::detect().landlock_abi.is_some();
        let expected = if has_landlock { Level::Partial } else { Level::Unconfined };
        assert_eq!(confine(Profile::Worker).unwrap(), expected);
        assert_eq!(fs::read("key").is_err(), has_landlock);
        assert_eq!(fs::write("new", "").is_err(), has_landlock);
        assert!(rustix::thread::capabilities(None).unwrap().permitted.is_empty());
        assert_eq!(process::parent_process_death_signal().unwrap(), Some(Signal::KILL));
    });
}

// Threat model: Worker confinement
#[test]
fn worker_can_reopen_only_its_memory_files() {
    in_child("setup::worker_can_reopen_only_its_memory_files", || {
        fs::write("key", "secret").unwrap();
        let key = File::open("key").unwrap().into_raw_fd();
        let code = rustix::fs::memfd_create("code", rustix::fs::MemfdFlags::empty()).unwrap().into_raw_fd();
        let parent = std::os::unix::process::parent_id();
        let level = confine(Profile::Worker).unwrap();
        assert_eq!(File::open(format!("/proc/self/fd/{code}")).is_ok(), level == Level::Full);
        let of_parent = ["fd/1", "mem", "environ"].map(|name| format!("/proc/{parent}/{name}"));
        for path in
            ["key".to_owned(), ".".to_owned(), format!("/proc/self/fd/{key}")].iter().chain(&of_parent)
        {
            assert!(File::open(path).is_err(), "{path}");
        }
    });
}

#[test]
fn seccomp_applies_without_landlock() {
    in_child("setup::seccomp_applies_without_landlock", || {
        disable(libc::SYS_landlock_create_ruleset);
        assert_eq!(confine(Profile::Worker).unwrap(), Level::Partial);
        assert_eq!(File::open(".").unwrap_err().kind(), ErrorKind::Unsupported);
    });
}

#[test]
fn available_feature_must_apply() {
    in_child("setup::available_feature_must_apply", || {
        disable(libc::SYS_landlock_restrict_self);
        let has_landlock = Support::detect().landlock_abi.is_some();
        assert_eq!(confine(Profile::Worker).is_err(), has_landlock);
    });
}

/// Makes a system call fail, as a service manager's filter does.
fn disable(call: libc::c_long) {
    let deny = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let architecture = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new([(call, Vec::new())].into(), SeccompAction::Allow, deny, architecture);
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
}
