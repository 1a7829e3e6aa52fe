//! Runs `cargo xtask differential`. `.ci/run` also runs its first seed, before the other tests start.

use clap::Parser as _;

use crate::harness::coracle_binary;

fn differential(arguments: &[&str]) {
    let common = ["differential", "--binary", coracle_binary()];
    coracle_differential::run(&coracle_differential::Options::parse_from(common.iter().chain(arguments)))
        .unwrap();
}

#[test]
fn api_server_matches_the_recorded_results() {
    let suites = "objects patches definitions rules resources admission conversion certificates openapi";
    differential(&[&["--replay"], &suites.split(' ').collect::<Vec<_>>()[..]].concat());
}

#[test]
fn controllers_match_the_recorded_results() {
    differential(&["--replay", "controllers", "scheduler"]);
}
