//! `expr`: integer arithmetic, comparisons and string operations.

use crate::CommandResult;
use crate::io::Io;

/// Binary operators, from lowest to highest precedence.
const LEVELS: [&[&str]; 5] =
    [&["|"], &["&"], &["<", "<=", "=", "==", "!=", ">=", ">"], &["+", "-"], &["*", "/", "%"]];

/// `expr EXPRESSION`. Exits with 1 if the result is empty or zero, and with 2 if the expression is invalid.
pub fn expr(args: &[String], io: &mut Io) -> CommandResult {
    let mut parser = Parser(args);
    let value = parser.level(0).and_then(|value| if parser.0.is_empty() { Ok(value) } else { Err(syntax()) });
    match value {
        Ok(value) => {
            io.println(&value)?;
            Ok(u8::from(!is_true(&value)))
        }
        Err(reason) => {
            io.eprintln(&format!("expr: {reason}"));
            Ok(2)
        }
    }
}

fn syntax() -> String {
    "syntax error".to_owned()
}

fn is_true(value: &str) -> bool {
    !value.is_empty() && value.parse() != Ok(0_i64)
}

fn number(value: &str) -> Result<i64, String> {
    value.parse().map_err(|_| "non-numeric argument".to_owned())
}

struct Parser<'a>(&'a [String]);

impl Parser<'_> {
    fn next(&mut self) -> Result<String, String> {
        self.0.split_off_first().cloned().ok_or_else(syntax)
    }

    fn level(&mut self, level: usize) -> Result<String, String> {
        let Some(operators) = LEVELS.get(level) else { return self.matched() };
        let mut value = self.level(level + 1)?;
        while let Some(operator) = self.0.first().filter(|word| operators.contains(&word.as_str())) {
            self.0 = &self.0[1..];
            let right = self.level(level + 1)?;
            value = apply_operator(operator, value, right)?;
        }
        Ok(value)
    }

    /// `TEXT : PATTERN`
    fn matched(&mut self) -> Result<String, String> {
        let mut value = self.primary()?;
        while self.0.first().is_some_and(|word| word == ":") {
            self.0 = &self.0[1..];
            value = match_prefix(&value, &self.primary()?)?;
        }
        Ok(value)
    }

    fn primary(&mut self) -> Result<String, String> {
        let word = self.next()?;
        Ok(match word.as_str() {
            "(" => {
                let value = self.level(0)?;
                if self.next()? != ")" {
                    return Err(syntax());
                }
                value
            }
            "quote" => self.next()?,
            "length" => self.primary()?.chars().count().to_string(),
            "match" => {
                let text = self.primary()?;
                match_prefix(&text, &self.primary()?)?
            }
            "index" => {
                let text = self.primary()?;
                let wanted = self.primary()?;
                text.chars().position(|letter| wanted.contains(letter)).map_or(0, |at| at + 1).to_string()
            }
            "substr" => {
                let text = self.primary()?;
                let start = number(&self.primary()?)?;
                let length = number(&self.primary()?)?;
                let start = usize::try_from(start).ok().and_then(|start| start.checked_sub(1));
                let length = usize::try_from(length).unwrap_or(0);
                start.map_or(String::new(), |start| text.chars().skip(start).take(length).collect())
            }
            operator if LEVELS.iter().any(|level| level.contains(&operator)) || operator == ")" => {
                return Err(syntax());
            }
            _ => word,
        })
    }
}

fn apply_operator(operator: &str, left: String, right: String) -> Result<String, String> {
    let order = || match (left.parse::<i64>(), right.parse::<i64>()) {
        (Ok(left), Ok(right)) => left.cmp(&right),
        _ => left.cmp(&right),
    };
    let is_true = match operator {
        "|" => return Ok(if is_true(&left) { left } else { right }),
        "&" => return Ok(if is_true(&left) && is_true(&right) { left } else { "0".to_owned() }),
        "<" => order().is_lt(),
        "<=" => order().is_le(),
        "=" | "==" => order().is_eq(),
        "!=" => order().is_ne(),
        ">=" => order().is_ge(),
        ">" => order().is_gt(),
        operator => {
            let left = number(&left)?;
            let right = number(&right)?;
            let value = match operator {
                "+" => left.checked_add(right),
                "-" => left.checked_sub(right),
                "*" => left.checked_mul(right),
                _ if right == 0 => return Err("division by zero".to_owned()),
                "/" => left.checked_div(right),
                _ => left.checked_rem(right),
            };
            return value.map(|value| value.to_string()).ok_or("the result is out of range".to_owned());
        }
    };
    Ok(u8::from(is_true).to_string())
}

/// Matches at the start of `text`. Returns the first capture group, or the match length if the pattern has no
/// group.
fn match_prefix(text: &str, pattern: &str) -> Result<String, String> {
    let pattern = format!("^(?:{})", crate::text::translate_basic_regex(pattern));
    let pattern = regex_lite::Regex::new(&pattern).map_err(|error| error.to_string())?;
    let found = pattern.captures(text);
    Ok(match (pattern.captures_len(), found) {
        (1, found) => found.map_or(0, |found| found[0].chars().count()).to_string(),
        (_, found) => {
            found.and_then(|found| found.get(1)).map(|part| part.as_str().to_owned()).unwrap_or_default()
        }
    })
}
