//! Seeded clients start runs on three servers and two agents, while delay, partitions, kills and power cuts strike.
//! Each execution appends to a file outside all data directories, so that the test can count them.
//!
//! A normal run takes a small sample. `CORACLE_FULL_SWEEP=1` starts thousands of runs, and finally loses a node until
//! its runs have ended. `CORACLE_RUNS` sets their number. `CORACLE_SIM_SEED` determines the requests and the faults,
//! but not their timing.

mod checks;
mod client;
mod network;
mod plan;
mod site;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use coracle_apps_api::{RunReason, RunState};
use coracle_test_support::tool;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::client::Record;
use self::plan::{Fault, Request, Round, Target};
use self::site::Site;
use crate::harness::{in_own_network, is_full_sweep};

const TEST: &str = "run_faults::runs_execute_at_most_once_and_keep_their_results";
/// The pause between the requests before a fault.
const REQUEST_PAUSE: Duration = Duration::from_millis(100);
/// How often the test checks whether a run has executed. A fault must strike before that run ends.
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// The runs that are executing when a node is lost, and how long each takes. That is long enough for all to start.
const LOST_NODE_RUNS: usize = 40;
const LOST_NODE_RUN_MS: u64 = 45_000;

struct Sweep {
    site: Site,
    rng: StdRng,
    /// The clients whose records have not been collected, oldest first.
    clients: VecDeque<JoinHandle<Result<Record>>>,
    records: Vec<Record>,
    /// How often each fault has had an effect.
    faults: BTreeMap<Fault, usize>,
    delays: usize,
}

// Threat model: Runs
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_execute_at_most_once_and_keep_their_results() -> Result<()> {
    if tool("nsenter").is_none() || tool("python3").is_none() || !in_own_network(TEST) {
        return Ok(());
    }
    let seed: u64 = std::env::var("CORACLE_SIM_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let (default_runs, runs_per_round) = if is_full_sweep() { (3000, 60) } else { (30, 10) };
    let runs: usize = std::env::var("CORACLE_RUNS").map_or(Ok(default_runs), |count| count.parse())?;

    // A panic has no context.
    println!("CORACLE_SIM_SEED={seed}");
    let sweep = Sweep::run(seed, runs.div_ceil(runs_per_round), runs_per_round);
    sweep.await.with_context(|| format!("CORACLE_SIM_SEED={seed}"))
}

impl Sweep {
    async fn run(seed: u64, round_count: usize, runs_per_round: usize) -> Result<()> {
        let mut sweep = Self {
            site: Site::start().await?,
            rng: StdRng::seed_from_u64(seed),
            clients: VecDeque::new(),
            records: Vec::new(),
            faults: BTreeMap::new(),
            delays: 0,
        };
        for round in plan::rounds(round_count, &mut sweep.rng) {
            // The clients of one round may continue during the next, but a slow machine gets no growing backlog.
            sweep.collect_until(runs_per_round).await?;
            let requests = sweep.new_requests(runs_per_round);
            sweep.play(&round, requests).await.with_context(|| format!("{round:?}"))?;
        }
        sweep.collect_until(0).await?;
        if is_full_sweep() {
            sweep.lose_node(runs_per_round).await.context("with a lost node")?;
        }

        checks::check_all(&sweep.site, &sweep.records).await?;
        sweep.check_coverage()?;
        sweep.site.stop_all()
    }

    /// Sends half of the requests, strikes once the first has executed, and sends the others during the fault.
    async fn play(&mut self, round: &Round, mut requests: Vec<Request>) -> Result<()> {
        let victims = self.site.find(round.target, round.choice).await?;
        println!("{round:?} strikes {victims:?}");
        self.site.network.set_delay(round.delay);

        let later = requests.split_off(requests.len() / 2);
        let first_token = requests[0].token;
        let first_client = self.clients.len();
        self.send(requests, REQUEST_PAUSE);
        self.until_executed(first_token, first_client).await?;
        sleep(round.lead).await;

        let pause = round.duration / u32::try_from(later.len())?;
        self.send(later, pause);
        let outage = self.site.strike(round.fault, &victims)?;
        if round.target == Target::Controller {
            self.site.replace_controller(victims[0], round.awaits_expiry).await?;
        }
        sleep(round.duration).await;

        if round.fault != Fault::Partition || self.site.network.has_dropped_packets() {
            *self.faults.entry(round.fault).or_default() += 1;
        }
        self.delays += usize::from(self.site.network.has_delayed_packets());
        self.site.heal(outage, self.rng.random()).await
    }

    /// Cuts the power of the busier node, and restores it only after every client has its result.
    async fn lose_node(&mut self, further_runs: usize) -> Result<()> {
        let mut requests = self.new_requests(LOST_NODE_RUNS);
        for request in &mut requests {
            request.sleep_ms = LOST_NODE_RUN_MS;
            request.exit_code = 0;
        }
        let tokens: Vec<usize> = requests.iter().map(|request| request.token).collect();
        self.send(requests, REQUEST_PAUSE);
        // A client without a key can fail, and its run may then never execute.
        for (client, token) in tokens.into_iter().enumerate() {
            self.until_executed(token, client).await?;
        }

        let node = self.site.busiest_node().await?;
        println!("losing machine {node}");
        let outage = self.site.strike(Fault::PowerCut, &[node])?;
        let further = self.new_requests(further_runs);
        self.send(further, REQUEST_PAUSE);
        let earlier = self.records.len();
        self.collect_until(0).await?;

        let mut interrupted = 0;
        for record in &self.records[earlier..] {
            if record.result.as_ref().is_some_and(|run| run.reason == Some(RunReason::Interrupted)) {
                // A run that exits with an error may have used up its retries before.
                let had_retry = record.request.style.retries > 0 && record.request.exit_code == 0;
                ensure!(!had_retry, "no retry ran on the other node: {record:?}");
                interrupted += 1;
            }
        }
        ensure!(interrupted > 0, "no run was interrupted");
        self.site.heal(outage, self.rng.random()).await
    }

    /// They must be sent before the next call, which continues their tokens.
    fn new_requests(&mut self, count: usize) -> Vec<Request> {
        plan::requests(self.records.len() + self.clients.len(), count, &mut self.rng)
    }

    /// Starts a client for each request, one after each `pause`.
    fn send(&mut self, requests: Vec<Request>, pause: Duration) {
        for (request, position) in requests.into_iter().zip(0_u32..) {
            let servers = self.site.servers.clone();
            self.clients.push_back(tokio::spawn(async move {
                sleep(pause * position).await;
                client::execute(&servers, request).await
            }));
        }
    }

    /// Waits until a run has executed, or its client has finished. Clients have a time limit.
    async fn until_executed(&self, token: usize, client: usize) -> Result<()> {
        while self.site.executions(token)? == 0 && !self.clients[client].is_finished() {
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }

    /// Waits for the oldest clients, until only `remaining` are left.
    async fn collect_until(&mut self, remaining: usize) -> Result<()> {
        while self.clients.len() > remaining
            && let Some(client) = self.clients.pop_front()
        {
            self.records.push(client.await??);
        }
        Ok(())
    }

    /// The other checks would also pass if no run succeeded, or if no fault had an effect.
    fn check_coverage(&self) -> Result<()> {
        let mut outcomes = BTreeMap::<String, usize>::new();
        for record in &self.records {
            let outcome = record.result.as_ref().map(|run| format!("{:?} {:?}", run.state, run.reason));
            *outcomes.entry(outcome.unwrap_or_else(|| "no response".to_owned())).or_default() += 1;
        }
        println!("outcomes: {outcomes:?}; faults: {:?}; delays: {}", self.faults, self.delays);

        ensure!(self.faults.len() == plan::FAULTS.len() && self.delays > 0, "a fault has had no effect");
        for has_key in [false, true] {
            let records =
                || self.records.iter().filter(move |record| record.request.style.has_key == has_key);
            let results = records().filter_map(|record| record.result.as_ref());
            let succeeded = results.filter(|run| run.state == RunState::Succeeded).count();
            let sent = records().count();
            ensure!(succeeded * 5 >= sent, "{succeeded} of {sent} runs with has_key={has_key} succeeded");
        }
        Ok(())
    }
}
