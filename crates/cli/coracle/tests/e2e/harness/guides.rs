//! Reads commands from the documentation, so that tests run what users read.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

/// Returns the shell code blocks of a page in `docs/`, without their indentation.
pub(crate) fn guide(page: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(env!("CORACLE_ROOT")).join("docs").join(page)).unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|block| block.split_once("```").unwrap().0);
    blocks.map(|block| block.replace("\n    ", "\n").trim().to_owned()).collect()
}

/// The `sh` code blocks of one section of a runbook. The test fails unless it uses all of them.
pub(crate) struct Steps(VecDeque<String>);

impl Steps {
    /// Reads the section `heading` of `docs/operations/<page>`, up to the next heading.
    pub(crate) fn read(page: &str, heading: &str) -> Self {
        let text =
            std::fs::read_to_string(Path::new(env!("CORACLE_ROOT")).join("docs/operations").join(page));
        let text = text.unwrap();
        let (_, rest) = text.split_once(&format!("# {heading}\n")).expect("the heading should exist");
        let section = rest.split("\n##").next().unwrap();
        let blocks = section.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
        Self(blocks.map(|block| block.trim().to_owned()).collect())
    }

    /// Returns the next code block.
    pub(crate) fn next(&mut self) -> String {
        self.0.pop_front().expect("the section should have another command")
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        assert!(self.0.is_empty() || std::thread::panicking(), "untested commands: {:?}", self.0);
    }
}
