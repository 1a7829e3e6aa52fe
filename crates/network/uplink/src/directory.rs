//! The directory: one line of text for each node, which servers keep up to date on all agents.
//!
//! An agent that watched Nodes would receive every status update of every node. With the directory, a fleet
//! of thousands costs it a few hundred bytes when a node joins or leaves, and 5 kB when it switches servers.
//! Lines are hashed by node name into 256 buckets, and a bucket is sent only if its digest differs from the
//! agent's.
//!
//! A node whose entry has an alias is listed on request: an agent with [`Interest::Only`] receives its line only if it
//! specifies the name or the alias, so its traffic does not depend on the size of the fleet.
//!
//! The agent sends one line with a space-separated `{bucket}:{digest}` for each bucket it has, and one that is `*` or
//! has the space-separated names and aliases. It opens a new stream when those change. The server
//! sends `bucket {bucket} {digest}` and then that bucket's lines, each prefixed with a space.
//! `end` completes the update.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::io;
use std::time::Duration;

use coracle_util::io::BoxIo;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;

/// Maximum line length; a longer line ends the stream.
const LINE_BYTES_MAX: u64 = 8 * 1024;
/// Maximum lines per bucket, enough for a quarter of a million nodes; more end the stream.
const BUCKET_LINES_MAX: usize = 1024;
/// Minimum delay between updates to an agent, per node in the directory, so that mass joins are batched.
const UPDATE_DELAY_PER_NODE: Duration = Duration::from_millis(1);
/// While changes keep coming the delay doubles up to this, so one flapping node cannot saturate every link.
const UPDATE_DELAY_MAX: Duration = Duration::from_secs(4);
/// How long a server waits for an agent's interest. An earlier agent sends none, and then receives all nodes.
const INTEREST_TIMEOUT: Duration = Duration::from_secs(5);

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The nodes that an agent receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interest {
    /// All nodes.
    All,
    /// The nodes without an alias, and those with these names or aliases. More than 8 kB of them count as `All`.
    Only(BTreeSet<String>),
}

impl Interest {
    fn parse(line: &str) -> Self {
        if line == "*" { Self::All } else { Self::Only(line.split_whitespace().map(str::to_owned).collect()) }
    }

    fn to_line(&self) -> String {
        let Self::Only(keys) = self else { return "*".to_owned() };
        let keys: Vec<&str> = keys.iter().map(String::as_str).filter(|key| !key.contains('\n')).collect();
        let line = keys.join(" ");
        if line.len() < LINE_BYTES_MAX as usize { line } else { "*".to_owned() }
    }
}

/// A server's directory.
#[derive(Debug, Default)]
pub(crate) struct PublishedDirectory {
    /// Nothing is sent until this is set: agents would drop the nodes that are not loaded yet.
    pub(crate) is_complete: bool,
    all: Buckets,
    /// The nodes without an alias.
    common: Buckets,
    aliases_by_node: HashMap<String, String>,
    nodes_by_alias: HashMap<String, String>,
}

impl PublishedDirectory {
    /// Sets or removes a node's line, and returns whether that changed anything.
    pub(crate) fn set(&mut self, node: &str, line: Option<String>, alias: Option<String>) -> bool {
        let previous = self.aliases_by_node.remove(node);
        // Another node may have the alias already.
        if let Some(previous) = &previous
            && self.nodes_by_alias.get(previous).is_some_and(|owner| owner == node)
        {
            self.nodes_by_alias.remove(previous);
        }
        if let (Some(alias), Some(_)) = (&alias, &line) {
            self.aliases_by_node.insert(node.to_owned(), alias.clone());
            self.nodes_by_alias.insert(alias.clone(), node.to_owned());
        }

        self.common.set(node, if alias.is_none() { line.clone() } else { None });
        self.all.set(node, line) || previous != alias
    }

    /// Encodes the changes for an agent that has `digests`, and brings those up to date.
    fn encode_update(&self, interest: &Interest, digests: &mut [u64; 256]) -> String {
        let Interest::Only(keys) = interest else { return self.all.encode_update(digests) };
        let mut selected = self.common.clone();
        for key in keys {
            let node = self.nodes_by_alias.get(key).unwrap_or(key);
            if let Some(line) = self.all.get(node) {
                selected.set(node, Some(line.clone()));
            }
        }
        selected.encode_update(digests)
    }
}

/// The digest, and the lines by node. An empty bucket stays, with the digest 0.
#[derive(Debug, Default, Clone)]
struct Buckets(BTreeMap<u8, (u64, BTreeMap<String, String>)>);

fn bucket_of(node: &str) -> u8 {
    hash(node).to_le_bytes()[0]
}

impl Buckets {
    fn get(&self, node: &str) -> Option<&String> {
        self.0.get(&bucket_of(node))?.1.get(node)
    }

    /// Sets or removes a node's line, and returns whether that changed anything.
    fn set(&mut self, node: &str, line: Option<String>) -> bool {
        if line.is_none() && self.get(node).is_none() {
            return false;
        }
        let (digest, lines) = self.0.entry(bucket_of(node)).or_default();
        match line.filter(|line| !line.contains('\n') && line.len() < LINE_BYTES_MAX as usize / 2) {
            Some(line) => lines.insert(node.to_owned(), line),
            None => lines.remove(node),
        };
        let now = if lines.is_empty() { 0 } else { hash(&*lines) };
        std::mem::replace(digest, now) != now
    }

    /// Encodes the buckets that differ from `digests`, and brings `digests` up to date. Empty if none does.
    fn encode_update(&self, digests: &mut [u64; 256]) -> String {
        let mut text = String::new();
        for (index, known) in (0..=u8::MAX).zip(digests) {
            let bucket = self.0.get(&index);
            let digest = bucket.map_or(0, |(digest, _)| *digest);
            if std::mem::replace(known, digest) != digest {
                // Writing to a String cannot fail.
                let _ = writeln!(text, "bucket {index} {digest:x}");
                text.extend(
                    bucket.iter().flat_map(|(_, lines)| lines.values()).flat_map(|line| [" ", line, "\n"]),
                );
            }
        }
        text
    }

    fn len(&self) -> u32 {
        self.0.values().map(|(_, lines)| lines.len()).sum::<usize>().try_into().unwrap_or(u32::MAX)
    }
}

/// Keeps an agent's directory up to date until the stream breaks.
pub(crate) async fn serve(
    stream: BoxIo,
    mut published: watch::Receiver<PublishedDirectory>,
) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(256, stream);
    let mut digests = [0; 256];
    for (index, digest) in read_line(&mut stream).await?.split(' ').filter_map(|pair| parse_bucket(pair, ':'))
    {
        digests[usize::from(index)] = digest;
    }
    let has_interest = tokio::time::timeout(INTEREST_TIMEOUT, stream.fill_buf()).await.is_ok();
    let interest = if has_interest { Interest::parse(&read_line(&mut stream).await?) } else { Interest::All };
    let mut delay = Duration::ZERO;
    let mut is_first = true;
    loop {
        let (update, nodes) = {
            let now =
                published.wait_for(|directory| directory.is_complete).await.map_err(io::Error::other)?;
            (now.encode_update(&interest, &mut digests), now.all.len())
        };
        if std::mem::take(&mut is_first) || !update.is_empty() {
            stream.write_all((update + "end\n").as_bytes()).await?;
        }
        tokio::select! {
            () = tokio::time::sleep(delay.max(UPDATE_DELAY_PER_NODE * nodes)) => {}
            _ = stream.read_u8() => return Ok(()),
        }
        let changed_again = published.has_changed().map_err(io::Error::other)?;
        delay = if changed_again {
            (delay * 2).clamp(UPDATE_DELAY_PER_NODE, UPDATE_DELAY_MAX)
        } else {
            delay / 4
        };
        tokio::select! {
            changed = published.changed() => changed.map_err(io::Error::other)?,
            _ = stream.read_u8() => return Ok(()),
        }
    }
}

/// An agent's copy of the directory.
#[derive(Debug, Default)]
pub struct Directory(BTreeMap<u8, (u64, Vec<String>)>);

impl Directory {
    /// The lines of all nodes, in no order.
    pub fn node_entries(&self) -> impl Iterator<Item = &str> {
        self.0.values().flat_map(|(_, lines)| lines).map(String::as_str)
    }

    /// Applies a server's updates until the stream fails, and calls `updated` after each complete one.
    pub(crate) async fn follow(
        &mut self,
        stream: BoxIo,
        interest: &Interest,
        mut updated: impl FnMut(&Self),
    ) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let known: Vec<String> =
            self.0.iter().map(|(index, (digest, _))| format!("{index}:{digest:x}")).collect();
        let request = format!("{}\n{}\n", known.join(" "), interest.to_line());
        stream.write_all(request.as_bytes()).await?;
        // Staged until `end`: a partial bucket must not be stored under the full bucket's digest.
        let mut staged = Self::default();
        let mut current = 0;
        loop {
            let line = read_line(&mut stream).await?;
            if let Some((index, digest)) =
                line.strip_prefix("bucket ").and_then(|rest| parse_bucket(rest, ' '))
            {
                current = index;
                staged.0.insert(index, (digest, Vec::new()));
            } else if let Some(line) = line.strip_prefix(' ') {
                let bucket = staged.0.get_mut(&current).filter(|(_, lines)| lines.len() < BUCKET_LINES_MAX);
                bucket.ok_or(io::ErrorKind::InvalidData)?.1.push(line.to_owned());
            } else if line == "end" {
                self.0.append(&mut staged.0);
                updated(self);
            }
        }
    }
}

fn parse_bucket(text: &str, separator: char) -> Option<(u8, u64)> {
    let (index, digest) = text.split_once(separator)?;
    Some((index.parse().ok()?, u64::from_str_radix(digest, 16).ok()?))
}

async fn read_line(stream: &mut BufReader<BoxIo>) -> io::Result<String> {
    let mut line = String::new();
    stream.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    line.pop().filter(|end| *end == '\n').ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_device(published: &mut PublishedDirectory, number: u32, line: Option<&str>) -> bool {
        let line = line.map(|line| format!("device-{number} {line}"));
        published.set(&format!("device-{number}"), line, Some(format!("range/{number}")))
    }

    fn fleet(nodes: u32) -> PublishedDirectory {
        let mut published = PublishedDirectory { is_complete: true, ..PublishedDirectory::default() };
        for number in 0..nodes {
            set_device(&mut published, number, Some("10.128.0.0/18"));
        }
        published
    }

    fn only(keys: &[&str]) -> Interest {
        Interest::Only(keys.iter().map(|key| (*key).to_owned()).collect())
    }

    /// Returns the entries of `directory` after its first update from a server.
    async fn synced(
        directory: &mut Directory,
        interest: &Interest,
        published: PublishedDirectory,
    ) -> Vec<String> {
        let (near, far) = tokio::io::duplex(1024);
        let (_server, published) = watch::channel(published);
        let (sender, mut updates) = tokio::sync::mpsc::unbounded_channel();
        let updated = |now: &Directory| sender.send(now.node_entries().map(str::to_owned).collect()).unwrap();
        tokio::select! {
            ended = serve(Box::new(far), published) => panic!("{ended:?}"),
            ended = directory.follow(Box::new(near), interest, updated) => panic!("{ended:?}"),
            lines = updates.recv() => lines.unwrap(),
        }
    }

    #[tokio::test]
    async fn resyncs_after_switching_servers() {
        let mut directory = Directory::default();
        assert_eq!(synced(&mut directory, &Interest::All, fleet(5000)).await.len(), 5000);
        assert_eq!(synced(&mut directory, &Interest::All, fleet(5001)).await.len(), 5001);
        assert_eq!(synced(&mut directory, &Interest::All, fleet(1)).await, ["device-0 10.128.0.0/18"]);
    }

    #[tokio::test]
    async fn lists_nodes_with_an_alias_only_on_request() {
        let mut directory = Directory::default();
        let too_long = "a".repeat(LINE_BYTES_MAX as usize);
        for (keys, expected) in [
            (&["device-1", "range/2", "missing"][..], 3),
            (&[too_long.as_str()][..], 501),
            (&[][..], 1),
            (&[][..], 1),
        ] {
            let mut published = fleet(500);
            published.set("worker", Some("worker".to_owned()), None);
            assert_eq!(synced(&mut directory, &only(keys), published).await.len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lists_all_nodes_for_an_agent_that_sends_no_interest() {
        let (near, far) = tokio::io::duplex(1024);
        let (_server, published) = watch::channel(fleet(1));
        let mut agent: BufReader<BoxIo> = BufReader::new(Box::new(near));
        agent.write_all(b"\n").await.unwrap();
        tokio::select! {
            ended = serve(Box::new(far), published) => panic!("{ended:?}"),
            line = read_line(&mut agent) => assert!(line.unwrap().starts_with("bucket ")),
            () = tokio::time::sleep(2 * INTEREST_TIMEOUT) => panic!("no update"),
        }
    }

    #[test]
    fn sends_only_changed_buckets() {
        let mut published = fleet(5000);
        let mut digests = [0; 256];
        published.encode_update(&Interest::All, &mut digests);
        assert_eq!(fleet(5000).encode_update(&Interest::All, &mut digests), "");
        assert!(!set_device(&mut published, 7, Some("10.128.0.0/18")));
        assert!(set_device(&mut published, 7, None));
        assert!((100..1500).contains(&published.encode_update(&Interest::All, &mut digests).len()));
    }

    #[test]
    fn changes_of_other_devices_cost_nothing() {
        let mut published = fleet(500);
        let mut digests = [0; 256];
        let interest = only(&["range/1"]);
        assert!(published.encode_update(&interest, &mut digests).contains("device-1 "));

        set_device(&mut published, 2, None);
        set_device(&mut published, 3, Some("changed"));
        set_device(&mut published, 500, Some("joined"));
        assert_eq!(published.encode_update(&interest, &mut digests), "");

        set_device(&mut published, 1, None);
        assert_eq!(
            published.encode_update(&interest, &mut digests),
            format!("bucket {} 0\n", bucket_of("device-1"))
        );
    }
}
