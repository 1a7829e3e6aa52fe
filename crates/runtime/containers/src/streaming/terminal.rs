//! A TTY line discipline in place of the kernel's: line editing, echo, interrupts, and LF to CRLF on output.
//! `kubectl exec -t` puts the user's terminal in raw mode and relies on this.
//!
//! The terminal is always in canonical mode, since WASI cannot request raw input. Nor can WASI report the
//! window size or an interrupt, so Ctrl-C discards a partial line, or terminates the program if the line is
//! empty. A program hides a password by printing [`ECHO_OFF`].

/// Maximum line length in bytes, as in Linux; further input is dropped.
const LINE_BYTES_MAX: usize = 4095;

const INTERRUPT: u8 = 0x03;
const EOF: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const QUIT: u8 = 0x1c;
const DELETE: u8 = 0x7f;
const ERASE_WORD: u8 = 0x17;
const ERASE_LINE: u8 = 0x15;
const ESCAPE: u8 = 0x1b;
const ESCAPE_INTRODUCERS: &[u8] = b"[O";
/// ECMA-48's "local echo off", which here lasts for one line. The user's terminal is already in that mode.
const ECHO_OFF: &[u8] = b"\x1b[12h";

/// One user's terminal.
#[derive(Debug, Default)]
pub(crate) struct Terminal {
    line: Vec<u8>,
    escape: Escape,
    is_line_hidden: bool,
    /// How many bytes of [`ECHO_OFF`] the output ends with.
    matched: usize,
}

/// The state of escape sequence parsing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Escape {
    #[default]
    None,
    Started,
    Inside,
}

/// The result of processing keystrokes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TerminalInput {
    /// Bytes to send to the program.
    pub(crate) input: Vec<u8>,
    /// Bytes to echo to the user.
    pub(crate) echo: Vec<u8>,
    /// The user typed EOF (Ctrl-D).
    pub(crate) is_eof: bool,
    /// The user interrupted the program.
    pub(crate) is_interrupt: bool,
}

impl Terminal {
    /// Processes keystrokes.
    pub(crate) fn process_input(&mut self, keys: &[u8]) -> TerminalInput {
        let mut typed = TerminalInput::default();
        for key in keys {
            self.process_key(*key, &mut typed);
        }
        typed
    }

    /// Looks for [`ECHO_OFF`] in a program's output.
    pub(crate) fn observe_output(&mut self, output: &[u8]) {
        for byte in output {
            let continues = ECHO_OFF.get(self.matched) == Some(byte);
            self.matched = if continues { self.matched + 1 } else { usize::from(*byte == ESCAPE) };
            self.is_line_hidden |= self.matched == ECHO_OFF.len();
        }
    }

    fn process_key(&mut self, key: u8, typed: &mut TerminalInput) {
        if self.escape != Escape::None || key == ESCAPE {
            // Ignore escape sequences such as arrow keys.
            self.escape = match self.escape {
                Escape::None => Escape::Started,
                Escape::Started if ESCAPE_INTRODUCERS.contains(&key) => Escape::Inside,
                Escape::Inside if !(0x40..=0x7e).contains(&key) => Escape::Inside,
                _ => Escape::None,
            };
            return;
        }
        match key {
            b'\r' | b'\n' => {
                self.is_line_hidden = false;
                typed.input.append(&mut self.line);
                typed.input.push(b'\n');
                typed.echo.extend_from_slice(b"\r\n");
            }
            INTERRUPT | QUIT => {
                self.is_line_hidden = false;
                typed.echo.extend_from_slice(if key == INTERRUPT { b"^C\r\n" } else { b"^\\\r\n" });
                typed.is_interrupt |= self.line.is_empty();
                if !self.line.is_empty() {
                    // An empty line, so that a shell shows its prompt again.
                    self.line.clear();
                    typed.input.push(b'\n');
                }
            }
            EOF if self.line.is_empty() => {
                self.is_line_hidden = false;
                typed.is_eof = true;
            }
            EOF => typed.input.append(&mut self.line),
            BACKSPACE | DELETE => {
                self.erase_character(typed);
            }
            ERASE_LINE => while self.erase_character(typed) {},
            ERASE_WORD => {
                while self.line.last() == Some(&b' ') && self.erase_character(typed) {}
                while self.line.last().is_some_and(|last| *last != b' ') && self.erase_character(typed) {}
            }
            b'\t' | b' '..=b'~' | 0x80.. if self.line.len() < LINE_BYTES_MAX => {
                self.line.push(key);
                if !self.is_line_hidden {
                    typed.echo.push(key);
                }
            }
            _ => {}
        }
    }

    /// Erases the last character; returns `false` if the line is empty.
    fn erase_character(&mut self, typed: &mut TerminalInput) -> bool {
        // Erase UTF-8 continuation bytes along with their lead byte.
        while self.line.last().is_some_and(|byte| byte & 0xc0 == 0x80) {
            self.line.pop();
        }
        let erased = self.line.pop().is_some();
        if erased && !self.is_line_hidden {
            typed.echo.extend_from_slice(b"\x08 \x08");
        }
        erased
    }
}

/// Translates LF to CRLF in a program's output.
pub(crate) fn process_output(output: &[u8]) -> Vec<u8> {
    let mut translated = Vec::with_capacity(output.len() + 16);
    for byte in output {
        if *byte == b'\n' {
            translated.push(b'\r');
        }
        translated.push(*byte);
    }
    translated
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(keys: &str) -> (String, String) {
        let typed = Terminal::default().process_input(keys.as_bytes());
        (String::from_utf8(typed.input).unwrap(), String::from_utf8(typed.echo).unwrap())
    }

    #[test]
    fn applies_line_editing() {
        for (keys, input, echo) in [
            ("ls\r", "ls\n", "ls\r\n"),
            ("lsx\x7f\r", "ls\n", "lsx\x08 \x08\r\n"),
            ("é\x7fa\r", "a\n", "é\x08 \x08a\r\n"),
            ("\x7fa\r", "a\n", "a\r\n"),
            ("a bc\x17\r", "a \n", "a bc\x08 \x08\x08 \x08\r\n"),
            ("ab\x15\r", "\n", "ab\x08 \x08\x08 \x08\r\n"),
            ("a\x1b[Ab\x1b[1;5Cc\r", "abc\n", "abc\r\n"),
            ("half", "", "half"),
            ("half\x04", "half", "half"),
            ("half\x03", "\n", "half^C\r\n"),
        ] {
            assert_eq!(after(keys), (input.to_owned(), echo.to_owned()), "{keys:?}");
        }
    }

    #[test]
    fn control_keys_send_eof_and_interrupt() {
        let mut terminal = Terminal::default();
        assert!(!terminal.process_input(b"a\x04").is_eof);
        assert!(terminal.process_input(b"\x04").is_eof);
        assert!(!terminal.process_input(b"a\x03").is_interrupt);
        assert!(terminal.process_input(b"\x03").is_interrupt);
    }

    #[test]
    fn program_hides_one_line() {
        let mut terminal = Terminal::default();
        terminal.observe_output(b"\x1b\x1b[1");
        terminal.observe_output(b"2hPassword: ");
        let typed = terminal.process_input(b"abx\x7f\rc\r");
        assert_eq!(typed.input, b"ab\nc\n");
        assert_eq!(typed.echo, b"\r\nc\r\n");
    }

    #[test]
    fn translates_newline_to_crlf() {
        assert_eq!(process_output(b"a\nb\n"), b"a\r\nb\r\n");
    }
}
