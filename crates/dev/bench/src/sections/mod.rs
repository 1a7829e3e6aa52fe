//! The measurements. Each section's method is described in `page/text`.

mod api;
mod density;
mod growth;
mod load;
mod pods;
mod scheduling;
mod serving;
mod soak;
mod startup;
mod templates;

use anyhow::Result;

use crate::options::{Section, Sizes};
use crate::programs::Programs;
use crate::results::{Comparison, Results};

pub async fn measure(section: Section, programs: &Programs, sizes: &Sizes) -> Result<Results> {
    match section {
        Section::Startup => compare(section, programs, sizes, startup::round, startup::SUMMARY).await,
        Section::Api => compare(section, programs, sizes, api::round, api::SUMMARY).await,
        Section::Scheduling => {
            compare(section, programs, sizes, scheduling::round, scheduling::SUMMARY).await
        }
        Section::Pods => compare(section, programs, sizes, pods::round, pods::SUMMARY).await,
        Section::Density => compare(section, programs, sizes, density::round, &[]).await,
        Section::Http => compare(section, programs, sizes, serving::round, serving::SUMMARY).await,
        Section::Templates => templates::measure(programs, sizes).await,
        Section::Waiting => templates::waiting::measure(programs, sizes).await,
        Section::Growth => growth::measure(programs, sizes).await.map(Results::Growth),
        Section::Soak => soak::run(&programs.builds[0], sizes).await.map(Results::Soak),
    }
}

/// One measurement of every contender, each on newly started processes.
struct Round<'a> {
    number: usize,
    programs: &'a Programs,
    sizes: &'a Sizes,
}

impl Round<'_> {
    /// Orders the contenders differently in each round, so that none always runs first.
    fn order<T>(&self, contenders: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut contenders: Vec<T> = contenders.into_iter().collect();
        let first = self.number % contenders.len().max(1);
        contenders.rotate_left(first);
        contenders
    }
}

async fn compare(
    section: Section,
    programs: &Programs,
    sizes: &Sizes,
    round: impl AsyncFn(&Round<'_>, &mut Comparison) -> Result<()>,
    summary: &[&str],
) -> Result<Results> {
    let mut comparison = Comparison::default();
    for number in 0..sizes.rounds {
        eprintln!("{section}: round {} of {}", number + 1, sizes.rounds);
        round(&Round { number, programs, sizes }, &mut comparison).await?;
    }
    comparison.summarized_by(summary)
}
