//! Conditional expressions: `test`, `[` and `[[`.

use std::fs::{self, Metadata};
use std::io::IsTerminal as _;

use brush_parser::ast::{BinaryPredicate as Binary, ExtendedTestExpr, TestExpr, UnaryPredicate as Unary};
use brush_parser::test_command;

use super::{Options, Shell};
use crate::host::permissions::{self, FilePermissions};
use crate::io::Io;
use crate::{paths, process};

/// The only supported array, which holds the capture groups of the last `=~`.
pub(super) const MATCHES: &str = "BASH_REMATCH";

impl Shell {
    /// Evaluates the arguments of `test`.
    pub(super) fn eval_test(&mut self, words: &[String]) -> Result<bool, String> {
        let expression = test_command::parse(words)
            .map_err(|_| format!("invalid test expression '{}'", words.join(" ")))?;
        self.eval_test_expr(&expression)
    }

    fn eval_test_expr(&mut self, expression: &TestExpr) -> Result<bool, String> {
        Ok(match expression {
            TestExpr::False => false,
            TestExpr::Literal(text) => !text.is_empty(),
            TestExpr::And(one, other) => self.eval_test_expr(one)? && self.eval_test_expr(other)?,
            TestExpr::Or(one, other) => self.eval_test_expr(one)? || self.eval_test_expr(other)?,
            TestExpr::Not(inner) => !self.eval_test_expr(inner)?,
            TestExpr::Parenthesized(inner) => self.eval_test_expr(inner)?,
            TestExpr::UnaryTest(predicate, text) => self.eval_unary(predicate, text)?,
            TestExpr::BinaryTest(predicate, one, other) => match predicate {
                // Unlike `[[`, `test` compares strings literally.
                Binary::StringExactlyMatchesPattern | Binary::StringExactlyMatchesString => one == other,
                Binary::StringDoesNotExactlyMatchPattern | Binary::StringDoesNotExactlyMatchString => {
                    one != other
                }
                predicate => self.eval_binary(predicate, one, other)?,
            },
        })
    }

    /// Evaluates `[[ … ]]`.
    pub(super) fn eval_extended_test(
        &mut self,
        expression: &ExtendedTestExpr,
        io: &mut Io,
    ) -> Result<bool, String> {
        Ok(match expression {
            ExtendedTestExpr::And(one, other) => {
                self.eval_extended_test(one, io)? && self.eval_extended_test(other, io)?
            }
            ExtendedTestExpr::Or(one, other) => {
                self.eval_extended_test(one, io)? || self.eval_extended_test(other, io)?
            }
            ExtendedTestExpr::Not(inner) => !self.eval_extended_test(inner, io)?,
            ExtendedTestExpr::Parenthesized(inner) => self.eval_extended_test(inner, io)?,
            ExtendedTestExpr::UnaryTest(predicate, word) => {
                let text = self.text(&word.value, io)?;
                self.eval_unary(predicate, &text)?
            }
            ExtendedTestExpr::BinaryTest(predicate, one, other) => {
                let text = self.text(&one.value, io)?;
                match predicate {
                    Binary::StringExactlyMatchesPattern => self.pattern(&other.value, io)?.matches(&text),
                    Binary::StringDoesNotExactlyMatchPattern => {
                        !self.pattern(&other.value, io)?.matches(&text)
                    }
                    predicate => {
                        let other = self.text(&other.value, io)?;
                        self.eval_binary(predicate, &text, &other)?
                    }
                }
            }
        })
    }

    fn eval_unary(&self, predicate: &Unary, text: &str) -> Result<bool, String> {
        let path = paths::resolve(&self.dir, text);
        let is = |matches: fn(&Metadata) -> bool| {
            !text.is_empty() && fs::metadata(&path).is_ok_and(|data| matches(&data))
        };
        let can_access = |bits: u32| !text.is_empty() && can_access(&path, bits);
        let has = |matches: &dyn Fn(FilePermissions) -> bool| {
            !text.is_empty() && permissions::get(&path, true).is_ok_and(matches)
        };
        Ok(match predicate {
            Unary::StringHasZeroLength => text.is_empty(),
            Unary::StringHasNonZeroLength => !text.is_empty(),
            // Tools are not real files, but scripts expect to find them in `/bin`.
            Unary::FileExists
            | Unary::FileExistsAndIsRegularFile
            | Unary::FileExistsAndIsNotZeroLength
            | Unary::FileExistsAndIsReadable
            | Unary::FileExistsAndIsExecutable
                if !paths::exists(&path) && process::is_tool_path(&path) =>
            {
                true
            }
            Unary::FileExists => is(|_| true),
            Unary::FileExistsAndIsDir => is(Metadata::is_dir),
            Unary::FileExistsAndIsRegularFile => is(Metadata::is_file),
            Unary::FileExistsAndIsNotZeroLength => is(|data| data.len() > 0),
            Unary::FileExistsAndIsSymlink => fs::symlink_metadata(&path).is_ok_and(|data| data.is_symlink()),
            Unary::FileExistsAndIsReadable => can_access(4),
            Unary::FileExistsAndIsWritable => can_access(2),
            Unary::FileExistsAndIsExecutable => can_access(1),
            Unary::FdIsOpenTerminal => match text {
                "0" => std::io::stdin().is_terminal(),
                "1" => std::io::stdout().is_terminal(),
                "2" => std::io::stderr().is_terminal(),
                _ => false,
            },
            Unary::ShellVariableIsSetAndAssigned => self.get(text).is_some(),
            Unary::FileExistsAndIsCharSpecialFile => is(|data| !data.is_dir() && !data.is_file()),
            Unary::FileExistsAndIsSetuid => has(&|file| file.mode & 0o4000 != 0),
            Unary::FileExistsAndIsSetgid => has(&|file| file.mode & 0o2000 != 0),
            Unary::FileExistsAndHasStickyBit => has(&|file| file.mode & 0o1000 != 0),
            Unary::FileExistsAndOwnedByEffectiveUserId => {
                has(&|file| file.user == permissions::own_identity().user)
            }
            Unary::FileExistsAndOwnedByEffectiveGroupId => {
                has(&|file| file.group == permissions::own_identity().group)
            }
            Unary::ShellOptionEnabled => {
                Options::clone(&self.options).named(text).is_some_and(|is_set| *is_set)
            }
            // Containers never have these file types.
            Unary::FileExistsAndIsBlockSpecialFile
            | Unary::FileExistsAndIsFifo
            | Unary::FileExistsAndIsSocket => false,
            _ => return Err("unsupported test operator".to_owned()),
        })
    }

    /// Evaluates `TEXT =~ PATTERN` and stores the capture groups in `BASH_REMATCH`.
    fn match_regex(&mut self, text: &str, pattern: &str) -> Result<bool, String> {
        let pattern = regex_lite::Regex::new(pattern).map_err(|error| error.to_string())?;
        let found = pattern.captures(text);
        self.variables.retain(|name, _| !name.starts_with(MATCHES));
        for (index, group) in found.iter().flat_map(|found| found.iter().enumerate()) {
            self.set(&format!("{MATCHES}[{index}]"), group.map_or("", |group| group.as_str()))?;
        }
        Ok(found.is_some())
    }

    fn eval_binary(&mut self, predicate: &Binary, one: &str, other: &str) -> Result<bool, String> {
        let number = |text: &str| {
            text.trim().parse::<i64>().map_err(|_| format!("{text}: integer expression expected"))
        };
        let order = || Ok::<_, String>(number(one)?.cmp(&number(other)?));
        let modified =
            |text: &str| fs::metadata(paths::resolve(&self.dir, text)).and_then(|data| data.modified()).ok();
        Ok(match predicate {
            Binary::ArithmeticEqualTo => order()?.is_eq(),
            Binary::ArithmeticNotEqualTo => order()?.is_ne(),
            Binary::ArithmeticLessThan => order()?.is_lt(),
            Binary::ArithmeticLessThanOrEqualTo => order()?.is_le(),
            Binary::ArithmeticGreaterThan => order()?.is_gt(),
            Binary::ArithmeticGreaterThanOrEqualTo => order()?.is_ge(),
            Binary::LeftSortsBeforeRight => one < other,
            Binary::LeftSortsAfterRight => one > other,
            Binary::StringExactlyMatchesString => one == other,
            Binary::StringDoesNotExactlyMatchString => one != other,
            Binary::StringContainsSubstring => one.contains(other),
            Binary::StringMatchesRegex => self.match_regex(one, other)?,
            Binary::LeftFileIsNewerOrExistsWhenRightDoesNot => modified(one) > modified(other),
            Binary::LeftFileIsOlderOrDoesNotExistWhenRightDoes => modified(one) < modified(other),
            Binary::FilesReferToSameDeviceAndInodeNumbers => {
                let real = |text: &str| fs::canonicalize(paths::resolve(&self.dir, text)).ok();
                real(one).is_some() && real(one) == real(other)
            }
            _ => return Err("unsupported test operator".to_owned()),
        })
    }
}

/// Returns whether this process can read (4), write (2) or execute (1) a file.
fn can_access(path: &str, bits: u32) -> bool {
    let Ok(file) = permissions::get(path, true) else { return false };
    let identity = permissions::own_identity();
    let shift = match () {
        () if identity.user == 0 => return bits != 1 || file.mode & 0o111 != 0,
        () if identity.user == file.user => 6,
        () if identity.group == file.group || identity.groups.contains(&file.group) => 3,
        () => 0,
    };
    (file.mode >> shift) & bits == bits
}

/// Runs `test` as a standalone tool.
pub fn main(args: &[String]) -> crate::CommandResult {
    let words = args.strip_suffix(&["]".to_owned()]).unwrap_or(args);
    Ok(u8::from(!Shell::new().eval_test(words)?))
}
