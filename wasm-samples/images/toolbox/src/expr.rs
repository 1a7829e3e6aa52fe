//! `expr`: integer arithmetic, comparisons and string operations.

use crate::Outcome;
use crate::io::Io;

/// Binary operators, from lowest to highest precedence.
const LEVELS: [&[&str]; 5] =
    [&["|"], &["&"], &["<", "<=", "=", "==", "!=", ">=", ">"], &["+", "-"], &["*", "/", "%"]];

/// `expr EXPRESSION`. Exits with 1 if the result is empty or zero, and with 2 if the expression is invalid.
pub fn expr(args: &[String], io: &mut Io) -> Outcome {
    let mut parser = Parser(args);
    let value = parser.level(0).and_then(|value| if parser.0.is_empty() { Ok(value) } else { Err(syntax()) });
    match value {
        Ok(value) => {
            io.say(&value)?;
            Ok(u8::from(!holds(&value)))
        }
        Err(why) => {
            io.complain(&format!("expr: {why}"));
            Ok(2)
        }
    }
}

fn syntax() -> String {
    "syntax error".to_owned()
}

fn holds(value: &str) -> bool {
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
            let other = self.level(level + 1)?;
            value = calculated(operator, value, other)?;
        }
        Ok(value)
    }

    /// `TEXT : PATTERN`
    fn matched(&mut self) -> Result<String, String> {
        let mut value = self.primary()?;
        while self.0.first().is_some_and(|word| word == ":") {
            self.0 = &self.0[1..];
            value = fitting(&value, &self.primary()?)?;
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
                fitting(&text, &self.primary()?)?
            }
            "index" => {
                let (text, wanted) = (self.primary()?, self.primary()?);
                text.chars().position(|letter| wanted.contains(letter)).map_or(0, |at| at + 1).to_string()
            }
            "substr" => {
                let text = self.primary()?;
                let (start, length) = (number(&self.primary()?)?, number(&self.primary()?)?);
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

fn calculated(operator: &str, one: String, other: String) -> Result<String, String> {
    let order = || match (one.parse::<i64>(), other.parse::<i64>()) {
        (Ok(one), Ok(other)) => one.cmp(&other),
        _ => one.cmp(&other),
    };
    let holds = match operator {
        "|" => return Ok(if holds(&one) { one } else { other }),
        "&" => return Ok(if holds(&one) && holds(&other) { one } else { "0".to_owned() }),
        "<" => order().is_lt(),
        "<=" => order().is_le(),
        "=" | "==" => order().is_eq(),
        "!=" => order().is_ne(),
        ">=" => order().is_ge(),
        ">" => order().is_gt(),
        operator => {
            let (one, other) = (number(&one)?, number(&other)?);
            let value = match operator {
                "+" => one.checked_add(other),
                "-" => one.checked_sub(other),
                "*" => one.checked_mul(other),
                _ if other == 0 => return Err("division by zero".to_owned()),
                "/" => one.checked_div(other),
                _ => one.checked_rem(other),
            };
            return value.map(|value| value.to_string()).ok_or("the result is out of range".to_owned());
        }
    };
    Ok(u8::from(holds).to_string())
}

/// Matches at the start of `text`. Returns the first capture group, or the match length if the pattern has no
/// group.
fn fitting(text: &str, pattern: &str) -> Result<String, String> {
    let pattern = format!("^(?:{})", crate::text::of_basic(pattern));
    let pattern = regex_lite::Regex::new(&pattern).map_err(|error| error.to_string())?;
    let found = pattern.captures(text);
    Ok(match (pattern.captures_len(), found) {
        (1, found) => found.map_or(0, |found| found[0].chars().count()).to_string(),
        (_, found) => {
            found.and_then(|found| found.get(1)).map(|part| part.as_str().to_owned()).unwrap_or_default()
        }
    })
}
