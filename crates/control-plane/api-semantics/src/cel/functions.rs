//! Declarations of the functions and operators available to expressions.
//!
//! Behavior and names are those of CEL's standard definitions and of Kubernetes' libraries. `A`
//! and `B` stand for any type, the same one within an overload.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::types::Type;

/// One overload a line: `[receiver.]name(arguments) result`.
const TABLE: &str = "
_?_:_(bool,A,A) A
_&&_(bool,bool) bool
_||_(bool,bool) bool
!_(bool) bool
@not_strictly_false(bool) bool
_==_(A,A) bool
_!=_(A,A) bool
@items(optional(A)) list(A)
@optional(list(A)) optional(A)
@flatOptional(list(optional(A))) optional(A)
@mapInsert(map(A,B),A,B) map(A,B)
@mapInsert(map(A,B),map(A,B)) map(A,B)
@in(A,list(A)) bool
@in(A,map(A,B)) bool
-_(int) int
-_(double) double
_[_](list(A),int) A
_[_](map(A,B),A) B
_[?_](list(A),int) optional(A)
_[?_](map(A,B),A) optional(B)
_+_(int,int) int
_+_(uint,uint) uint
_+_(double,double) double
_+_(string,string) string
_+_(bytes,bytes) bytes
_+_(list(A),list(A)) list(A)
_+_(timestamp,duration) timestamp
_+_(duration,timestamp) timestamp
_+_(duration,duration) duration
_-_(int,int) int
_-_(uint,uint) uint
_-_(double,double) double
_-_(timestamp,timestamp) duration
_-_(timestamp,duration) timestamp
_-_(duration,duration) duration
_*_(int,int) int
_*_(uint,uint) uint
_*_(double,double) double
_/_(int,int) int
_/_(uint,uint) uint
_/_(double,double) double
_%_(int,int) int
_%_(uint,uint) uint
size(string) int
size(bytes) int
size(list(A)) int
size(map(A,B)) int
string.size() int
bytes.size() int
list(A).size() int
map(A,B).size() int
type(A) type(A)
dyn(A) dyn
string.contains(string) bool
string.startsWith(string) bool
string.endsWith(string) bool
string.matches(string) bool
matches(string,string) bool
string.charAt(int) string
string.indexOf(string) int
string.indexOf(string,int) int
string.lastIndexOf(string) int
string.lastIndexOf(string,int) int
string.lowerAscii() string
string.upperAscii() string
string.replace(string,string) string
string.replace(string,string,int) string
string.split(string) list(string)
string.split(string,int) list(string)
string.substring(int) string
string.substring(int,int) string
string.trim() string
string.find(string) string
string.findAll(string) list(string)
string.findAll(string,int) list(string)
string.format(list(dyn)) string
strings.quote(string) string
list(string).join() string
list(string).join(string) string
list(A).indexOf(A) int
list(A).lastIndexOf(A) int
dyn.includes(dyn) bool
list(A).slice(int,int) list(A)
list(list(A)).flatten() list(A)
list(A).flatten(int) list(dyn)
list(A).distinct() list(A)
list(A).reverse() list(A)
list(A).first() optional(A)
list(A).last() optional(A)
lists.range(int) list(int)
sets.contains(list(A),list(A)) bool
sets.equivalent(list(A),list(A)) bool
sets.intersects(list(A),list(A)) bool
optional.none() optional(free)
optional.of(A) optional(A)
optional.ofNonZeroValue(A) optional(A)
optional.unwrap(list(optional(A))) list(A)
list(optional(A)).unwrapOpt() list(A)
optional(A).hasValue() bool
optional(A).value() A
optional(A).or(optional(A)) optional(A)
optional(A).orValue(A) A
quantity(string) quantity
isQuantity(string) bool
sign(quantity) int
quantity.isInteger() bool
quantity.asInteger() int
quantity.asApproximateFloat() double
quantity.isGreaterThan(quantity) bool
quantity.isLessThan(quantity) bool
quantity.compareTo(quantity) int
quantity.add(quantity) quantity
quantity.add(int) quantity
quantity.sub(quantity) quantity
quantity.sub(int) quantity
url(string) url
isURL(string) bool
url.getScheme() string
url.getHost() string
url.getHostname() string
url.getPort() string
url.getEscapedPath() string
url.getQuery() map(string,list(string))
ip(string) ip
isIP(string) bool
ip.isCanonical(string) bool
ip.family() int
ip.isUnspecified() bool
ip.isLoopback() bool
ip.isLinkLocalMulticast() bool
ip.isLinkLocalUnicast() bool
ip.isGlobalUnicast() bool
cidr(string) cidr
isCIDR(string) bool
cidr.containsIP(ip) bool
cidr.containsIP(string) bool
cidr.containsCIDR(cidr) bool
cidr.containsCIDR(string) bool
cidr.ip() ip
cidr.masked() cidr
cidr.prefixLength() int
semver(string) semver
semver(string,bool) semver
isSemver(string) bool
isSemver(string,bool) bool
semver.major() int
semver.minor() int
semver.patch() int
semver.isGreaterThan(semver) bool
semver.isLessThan(semver) bool
semver.compareTo(semver) int
format.named(string) optional(format)
format.dns1123Label() format
format.dns1123Subdomain() format
format.dns1035Label() format
format.qualifiedName() format
format.dns1123LabelPrefix() format
format.dns1123SubdomainPrefix() format
format.dns1035LabelPrefix() format
format.labelValue() format
format.uri() format
format.uuid() format
format.byte() format
format.date() format
format.datetime() format
format.validate(string) optional(list(string))
jsonpatch.escapeKey(string) string
authorizer.path(string) pathCheck
authorizer.group(string) groupCheck
authorizer.serviceAccount(string,string) authorizer
pathCheck.check(string) decision
groupCheck.resource(string) resourceCheck
resourceCheck.subresource(string) resourceCheck
resourceCheck.namespace(string) resourceCheck
resourceCheck.name(string) resourceCheck
resourceCheck.fieldSelector(string) resourceCheck
resourceCheck.labelSelector(string) resourceCheck
resourceCheck.check(string) decision
decision.allowed() bool
decision.errored() bool
decision.error() string
decision.reason() string
timestamp.getFullYear() int
timestamp.getMonth() int
timestamp.getDate() int
timestamp.getDayOfMonth() int
timestamp.getDayOfWeek() int
timestamp.getDayOfYear() int
timestamp.getHours() int
timestamp.getMinutes() int
timestamp.getSeconds() int
timestamp.getMilliseconds() int
timestamp.getFullYear(string) int
timestamp.getMonth(string) int
timestamp.getDate(string) int
timestamp.getDayOfMonth(string) int
timestamp.getDayOfWeek(string) int
timestamp.getDayOfYear(string) int
timestamp.getHours(string) int
timestamp.getMinutes(string) int
timestamp.getSeconds(string) int
timestamp.getMilliseconds(string) int
duration.getHours() int
duration.getMinutes() int
duration.getSeconds() int
duration.getMilliseconds() int
";

/// Types that can be ordered, among themselves; numbers also with each other.
const ORDERED: &[&str] = &["bool", "int", "uint", "double", "string", "bytes", "timestamp", "duration"];

/// Overloads that exist for each of several types, which `T` stands for.
const FAMILIES: [(&str, &[&str]); 14] = [
    ("int(T) int", &["int", "uint", "double", "string", "timestamp", "duration"]),
    ("uint(T) uint", &["int", "uint", "double", "string"]),
    ("double(T) double", &["int", "uint", "double", "string"]),
    (
        "string(T) string",
        &["bool", "int", "uint", "double", "string", "bytes", "timestamp", "duration", "ip", "cidr"],
    ),
    ("bytes(T) bytes", &["bytes", "string"]),
    ("bool(T) bool", &["bool", "string"]),
    ("duration(T) duration", &["duration", "int", "string"]),
    ("timestamp(T) timestamp", &["timestamp", "int", "string"]),
    ("list(T).sum() T", &["int", "uint", "double", "duration"]),
    ("list(T).isSorted() bool", ORDERED),
    ("list(T).min() T", ORDERED),
    ("list(T).max() T", ORDERED),
    ("list(T).sort() list(T)", ORDERED),
    ("@sortByAssociatedKeys(list(A),list(T)) list(A)", ORDERED),
];

/// The minor version of the first Kubernetes release in which a new rule may call a function, if that is later than
/// the oldest that can be emulated. It is one after the release that added the function, to allow a rollback.
pub(super) fn first_release(name: &str) -> Option<u8> {
    match name {
        "semver" | "isSemver" => Some(34),
        "distinct" | "flatten" | "range" | "reverse" | "slice" | "sort" | "@sortByAssociatedKeys" => Some(35),
        _ => None,
    }
}

/// A type in an overload's signature; may contain type parameters.
#[derive(Clone, Debug)]
pub(super) enum Pattern {
    Param(char),
    List(Box<Pattern>),
    Map(Box<Pattern>, Box<Pattern>),
    Optional(Box<Pattern>),
    Of(Box<Pattern>),
    Exact(Type<'static>),
}

/// One way to call a function.
#[derive(Clone, Debug)]
pub(super) struct Overload {
    /// The receiver, if it has one, then the arguments.
    pub(super) params: Vec<Pattern>,
    pub(super) result: Pattern,
}

/// Returns the overloads of a member function (`has_receiver`) or a global one.
pub(super) fn overloads(name: &str, has_receiver: bool) -> &'static [Overload] {
    static ALL: LazyLock<HashMap<(String, bool), Vec<Overload>>> = LazyLock::new(parse_table);
    ALL.get(&(name.to_owned(), has_receiver)).map(Vec::as_slice).unwrap_or_default()
}

fn parse_table() -> HashMap<(String, bool), Vec<Overload>> {
    static MEMBERS: LazyLock<Vec<String>> = LazyLock::new(|| {
        FAMILIES.iter().flat_map(|(line, types)| types.iter().map(|ty| line.replace('T', ty))).collect()
    });
    let mut all: HashMap<(String, bool), Vec<Overload>> = HashMap::new();
    for line in TABLE.lines().chain(MEMBERS.iter().map(String::as_str)) {
        let Some((call, result)) = line.rsplit_once(' ') else { continue };
        // The arguments are in the last pair of parentheses.
        let open = opening_paren(call);
        let qualified = &call[..open];
        let arguments = &call[open + 1..call.len() - 1];
        let mut params = Vec::new();
        // The part before the last dot is a receiver type, or a namespace that belongs to the name.
        let name = match qualified.rsplit_once('.') {
            Some((receiver, name)) if is_receiver(receiver, qualified) => {
                params.push(pattern(receiver));
                name
            }
            _ => qualified,
        };
        let has_receiver = !params.is_empty();
        params.extend(split(arguments).into_iter().map(pattern));
        all.entry((name.to_owned(), has_receiver))
            .or_default()
            .push(Overload { params, result: pattern(result) });
    }
    for operator in ["_<_", "_<=_", "_>_", "_>=_"] {
        let numbers = ["int", "uint", "double"];
        let pairs = numbers.iter().flat_map(|a| numbers.iter().map(move |b| (*a, *b)));
        let pairs = pairs.filter(|(a, b)| a != b).chain(ORDERED.iter().map(|one| (*one, *one)));
        let all = all.entry((operator.to_owned(), false)).or_default();
        all.extend(
            pairs.map(|(a, b)| Overload { params: vec![pattern(a), pattern(b)], result: pattern("bool") }),
        );
    }
    all
}

/// Global functions whose namespace has the same name as a type.
const NAMESPACED: [&str; 17] = [
    "ip.isCanonical",
    "format.named",
    "format.dns1123Label",
    "format.dns1123Subdomain",
    "format.dns1035Label",
    "format.qualifiedName",
    "format.dns1123LabelPrefix",
    "format.dns1123SubdomainPrefix",
    "format.dns1035LabelPrefix",
    "format.labelValue",
    "format.uri",
    "format.uuid",
    "format.byte",
    "format.date",
    "format.datetime",
    "optional.of",
    "optional.none",
];

fn is_receiver(receiver: &str, qualified: &str) -> bool {
    let namespaces = ["strings", "lists", "sets", "optional", "jsonpatch"];
    !namespaces.contains(&receiver) && !NAMESPACED.contains(&qualified)
}

/// Returns the offset of the parenthesis that matches the last closing one.
fn opening_paren(call: &str) -> usize {
    let mut depth = 0;
    for (at, c) in call.char_indices().rev() {
        match c {
            ')' => depth += 1,
            '(' if depth == 1 => return at,
            '(' => depth -= 1,
            _ => {}
        }
    }
    0
}

/// Splits at commas outside parentheses.
fn split(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut depth = 0;
    let mut begin = 0;
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&text[begin..at]);
                begin = at + 1;
            }
            _ => {}
        }
    }
    if begin < text.len() {
        parts.push(&text[begin..]);
    }
    parts
}

fn pattern(text: &'static str) -> Pattern {
    let Some((outer, rest)) = text.split_once('(') else {
        return Pattern::Exact(match text {
            "A" | "B" => return Pattern::Param(text.chars().next().unwrap_or('A')),
            "dyn" => Type::Dyn,
            "free" => Type::Free,
            "bool" => Type::Bool,
            "int" => Type::Int,
            "uint" => Type::Uint,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "timestamp" => Type::Timestamp,
            "duration" => Type::Duration,
            other => Type::Named(other),
        });
    };
    let mut inner = split(&rest[..rest.len() - 1]).into_iter().map(|part| Box::new(pattern(part)));
    let mut next = || inner.next().unwrap_or(Box::new(Pattern::Param('A')));
    match outer {
        "list" => Pattern::List(next()),
        "type" => Pattern::Of(next()),
        "optional" => Pattern::Optional(next()),
        _ => {
            let key = next();
            Pattern::Map(key, next())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_table_parses() {
        assert_eq!(overloads("size", false).len(), 4);
        assert_eq!(overloads("size", true).len(), 4);
        assert_eq!(overloads("sets.contains", false).len(), 1);
        assert_eq!(overloads("isCanonical", true).len(), 0);
        assert_eq!(overloads("ip.isCanonical", false).len(), 1);
        assert_eq!(overloads("ip", true).len(), 1);
        assert_eq!(overloads("_<_", false).len(), 14);
        assert!(overloads("nope", false).is_empty());
        let Pattern::Map(_, value) = &overloads("getQuery", true)[0].result else { panic!("expected a map") };
        assert!(matches!(**value, Pattern::List(_)));
    }
}
