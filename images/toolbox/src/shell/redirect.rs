//! Redirections: files, descriptor duplication and here documents. Descriptors 3 and above work within the
//! shell (`exec 3>log; echo a >&3`), but external commands inherit only 0, 1 and 2.

use std::fs::{File, OpenOptions};

use brush_parser::ast::{IoFileRedirectKind as Kind, IoFileRedirectTarget, IoRedirect, RedirectList};

use super::Shell;
use crate::io::{Input, Io, Output, Stream};
use crate::{modes, paths};

impl Shell {
    /// Applies redirections. Prints the error and returns `false` if one fails.
    pub(super) fn apply_redirects(&mut self, redirects: Option<&RedirectList>, io: &mut Io) -> bool {
        for redirect in redirects.iter().flat_map(|redirects| &redirects.0) {
            if let Err(reason) = self.redirect(redirect, io) {
                self.fail(&reason, io);
                return false;
            }
        }
        true
    }

    /// Undoes a command's temporary redirections while preserving those made by `exec` inside it.
    pub(super) fn restore<'a>(&mut self, redirects: impl Iterator<Item = &'a IoRedirect>, io: &Io) {
        let Some(exec_io) = &mut self.exec_io else { return };
        for redirect in redirects {
            match redirect {
                IoRedirect::OutputAndError(..) => {
                    (exec_io.output, exec_io.errors) = (io.output.clone(), io.errors.clone());
                }
                IoRedirect::File(number, kind, _) => {
                    restore_one(exec_io, number.unwrap_or(i32::from(!reads(kind))), io)
                }
                IoRedirect::HereString(number, _) | IoRedirect::HereDocument(number, _) => {
                    restore_one(exec_io, number.unwrap_or(0), io);
                }
            }
        }
    }

    pub(super) fn redirect(&mut self, redirect: &IoRedirect, io: &mut Io) -> Result<(), String> {
        let (number, stream) = match redirect {
            IoRedirect::File(number, kind, target) => {
                (number.unwrap_or(i32::from(!reads(kind))), self.target(kind, target, io)?)
            }
            IoRedirect::OutputAndError(word, appends) => {
                let name = self.text(&word.value, io)?;
                io.output = self.open_output(&name, *appends, io)?;
                io.errors = io.output.clone();
                return Ok(());
            }
            IoRedirect::HereString(number, word) => {
                let text = format!("{}\n", self.text(&word.value, io)?);
                (number.unwrap_or(0), Some(reading(Input::text(text.into_bytes()))))
            }
            IoRedirect::HereDocument(number, document) => {
                let text = match document.requires_expansion {
                    true => self.document(&document.doc.value, io)?,
                    false => document.doc.value.clone(),
                };
                (number.unwrap_or(0), Some(reading(Input::text(text.into_bytes()))))
            }
        };
        let bad = || format!("{number}: bad file descriptor");
        io.set_stream(u32::try_from(number).map_err(|_| bad())?, stream).ok_or_else(bad)
    }

    /// Opens the target of a redirection. Returns `None` for `-`, which closes the descriptor.
    fn target(
        &mut self,
        kind: &Kind,
        target: &IoFileRedirectTarget,
        io: &mut Io,
    ) -> Result<Option<Stream>, String> {
        let name = match target {
            IoFileRedirectTarget::Filename(word) | IoFileRedirectTarget::Duplicate(word) => {
                self.text(&word.value, io)?
            }
            IoFileRedirectTarget::Fd(number) => number.to_string(),
            IoFileRedirectTarget::ProcessSubstitution(..) => {
                return Err("process substitution is not supported".to_owned());
            }
        };
        Ok(Some(match kind {
            Kind::DuplicateInput | Kind::DuplicateOutput if name == "-" => return Ok(None),
            Kind::DuplicateInput | Kind::DuplicateOutput => {
                let stream = name.parse().ok().and_then(|number| io.stream(number));
                stream.ok_or(format!("{name}: bad file descriptor"))?
            }
            Kind::Read => reading(self.open_input(&name, io)?),
            Kind::ReadAndWrite => {
                let output = Some(self.open_output(&name, true, io)?);
                Stream { output, ..reading(self.open_input(&name, io)?) }
            }
            Kind::Write | Kind::Append | Kind::Clobber => Stream {
                input: None,
                output: Some(self.open_output(&name, matches!(kind, Kind::Append), io)?),
            },
        }))
    }

    fn open_input(&self, name: &str, io: &Io) -> Result<Input, String> {
        let path = paths::resolve(&self.dir, name);
        Ok(match path.as_str() {
            "/dev/null" => Input::Empty,
            "/dev/stdin" => io.input.clone(),
            _ => {
                let file = File::open(&path)
                    .map_err(|error| format!("can't open {name}: {}", paths::describe_error(&error)))?;
                Input::File { file: file.into(), path: path.into() }
            }
        })
    }

    fn open_output(&self, name: &str, appends: bool, io: &Io) -> Result<Output, String> {
        let path = paths::resolve(&self.dir, name);
        match path.as_str() {
            "/dev/null" => return Ok(Output::Null),
            "/dev/stdout" => return Ok(io.output.clone()),
            "/dev/stderr" => return Ok(io.errors.clone()),
            _ => {}
        }
        let failed =
            |error: std::io::Error| format!("can't create {name}: {}", paths::describe_error(&error));
        if !appends || !paths::exists(&path) {
            modes::create(&path).map_err(failed)?;
        }
        // Always append, so that concurrent writers do not overwrite each other.
        let file = OpenOptions::new().append(true).open(&path).map_err(failed)?;
        Ok(Output::File { file: file.into(), path: path.into() })
    }
}

fn reading(input: Input) -> Stream {
    Stream { input: Some(input), output: None }
}

/// Returns whether the operator applies to stdin by default.
fn reads(kind: &Kind) -> bool {
    matches!(kind, Kind::Read | Kind::ReadAndWrite | Kind::DuplicateInput)
}

fn restore_one(exec_io: &mut Io, number: i32, io: &Io) {
    if let Ok(number) = u32::try_from(number) {
        let _ = exec_io.set_stream(number, io.stream(number));
    }
}
