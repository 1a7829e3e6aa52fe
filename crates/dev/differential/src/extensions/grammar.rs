//! Generates cases from a grammar of their JSON text. This module does no I/O.
//!
//! In a grammar, a line `symbol:` is followed by its indented productions. In a production, `$symbol` is replaced, `~`
//! alone is the empty text, and a prefix such as `3* ` is a weight. The start symbol is `case`. Shrinking replaces a
//! production with the first one of its symbol, which must therefore be the simplest, and must not be recursive.

use std::collections::HashMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use regex::Regex;
use serde::de::DeserializeOwned;

/// Below this depth, each symbol has its first production.
const DEPTH_MAX: usize = 7;

#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static SYMBOL: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\$([a-zA-Z]+)").unwrap());

/// The productions of each symbol, repeated by their weights.
struct Grammar(HashMap<&'static str, Vec<&'static str>>);

/// A production, and the derivations of the symbols in it.
struct Derivation {
    symbol: &'static str,
    production: &'static str,
    /// Its position among the derivations that can be shrunk.
    position: Option<usize>,
    children: Vec<Derivation>,
}

/// Returns the generator for a grammar.
pub fn cases<Case: DeserializeOwned + Debug + 'static>(text: &'static str) -> Result<BoxedStrategy<Case>> {
    let grammar = Rc::new(Grammar::parse(text)?);
    let cases = any::<u64>().no_shrink().prop_flat_map(move |seed| {
        let mut count = 0;
        let root = grammar.derive("case", 0, &mut StdRng::seed_from_u64(seed), &mut count);
        let grammar = grammar.clone();
        prop::collection::vec(prop::bool::weighted(1.0), count).prop_map(move |retained| {
            let text = grammar.render(&root, &retained);
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("invalid case {text}: {error}"))
        })
    });
    Ok(cases.boxed())
}

impl Grammar {
    fn parse(text: &'static str) -> Result<Self> {
        let mut symbols: HashMap<_, Vec<_>> = HashMap::new();
        let mut symbol = "";
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let Some(production) = line.strip_prefix("  ") else {
                symbol = line.strip_suffix(':').with_context(|| format!("expected a symbol in {line}"))?;
                continue;
            };
            let weighted =
                production.split_once("* ").and_then(|(weight, rest)| Some((weight.parse().ok()?, rest)));
            let (weight, production) = weighted.unwrap_or((1, production));
            let production = if production == "~" { "" } else { production };
            symbols.entry(symbol).or_default().extend(std::iter::repeat_n(production, weight));
        }
        Ok(Self(symbols))
    }

    /// `count` is the number of derivations so far that can be shrunk.
    fn derive(&self, symbol: &'static str, depth: usize, rng: &mut StdRng, count: &mut usize) -> Derivation {
        let productions = &self.0[symbol];
        let index = if depth < DEPTH_MAX { rng.random_range(0..productions.len()) } else { 0 };
        let production = productions[index];
        let position = (production != productions[0]).then_some(*count);
        *count += usize::from(position.is_some());

        let symbols = SYMBOL.find_iter(production).map(|found| &found.as_str()[1..]);
        let symbols = symbols.filter(|symbol| self.0.contains_key(symbol));
        let children = symbols.map(|symbol| self.derive(symbol, depth + 1, rng, count)).collect();
        Derivation { symbol, production, position, children }
    }

    fn render(&self, derivation: &Derivation, retained: &[bool]) -> String {
        if derivation.position.is_some_and(|position| !retained[position]) {
            let simplest = self.derive(derivation.symbol, DEPTH_MAX, &mut StdRng::seed_from_u64(0), &mut 0);
            return self.render(&simplest, retained);
        }
        let mut children = derivation.children.iter().peekable();
        let replace = |found: &regex::Captures<'_>| match children.next_if(|child| child.symbol == &found[1])
        {
            Some(child) => self.render(child, retained),
            // Not a symbol, such as the keyword `$ref`.
            None => found[0].to_owned(),
        };
        SYMBOL.replace_all(derivation.production, replace).into_owned()
    }
}
