//! Expected costs come from the upstream tests: cel-go's `checker/cost_test.go`,
//! `pkg/cel/library/cost_test.go` of k8s.io/apiserver, and `pkg/apiserver/schema/cel/compilation_test.go` of
//! k8s.io/apiextensions-apiserver.

use std::rc::Rc;

use coracle_api::schema::from_crd;
use serde_json::{Value, json};

use super::super::{Program, Size, Type};

/// The per-rule cost limit.
const LIMIT: u64 = 10_000_000;

fn cost(source: &str, variables: &[(&str, Size<'_>)]) -> u64 {
    let types: Vec<(&str, Type<'_>)> = variables.iter().map(|(name, size)| (*name, size.ty())).collect();
    Program::compile(source, &types).unwrap().estimate(variables)
}

fn list(count: u64, item: Size<'static>) -> Size<'static> {
    Size::List(count, Rc::new(item))
}

fn map(count: u64, key: u64, value: Size<'static>) -> Size<'static> {
    Size::Map(count, Rc::new(Size::Text(key)), Rc::new(value))
}

/// An expression, its variables, and what it costs.
type Row = (&'static str, Vec<(&'static str, Size<'static>)>, u64);

#[test]
fn language_costs_match_cel_go() {
    let object = || Size::Record(Rc::new([("n", Size::Scalar)]));
    let text = |size| vec![("input", Size::Text(size)), ("other", Size::Text(500))];
    let table: Vec<Row> = vec![
        ("input", text(1), 1),
        ("input['key']", vec![("input", map(9, 9, Size::Text(9)))], 2),
        ("input.n", vec![("input", object())], 2),
        ("has(input.n)", vec![("input", object())], 1),
        ("has(input.a.b)", vec![("input", map(9, 9, map(9, 9, object())))], 2),
        ("[1, 2, 3]", vec![], 10),
        ("{'a': 1, 'b': 2, 'c': 3}", vec![], 30),
        ("input.all(x, true)", vec![("input", list(100, object()))], 302),
        ("input.all(x, x.all(y, true))", vec![("input", list(50, list(10, object())))], 1752),
        ("[1, 2, 3].all(x, true)", vec![], 20),
        ("input.matches('[0-9]')", text(500), 103),
        ("'123'.matches('[0-9]')", vec![], 2),
        ("true || false", vec![], 0),
        ("true && false", vec![], 0),
        ("1 < 2", vec![], 1),
        ("1 == 2", vec![], 1),
        ("2 in [1, 2, 3]", vec![], 13),
        ("1 + 1", vec![], 1),
        ("true ? 1 : 2", vec![], 0),
        ("size('123')", vec![], 1),
        ("bytes(input)", text(500), 51),
        ("bytes(input) == bytes(input)", text(500), 302),
        ("string(1)", vec![], 1),
        ("input.contains(other)", text(500), 2502),
        ("input.startsWith(other)", text(500), 52),
        ("input.size()", text(500), 2),
        ("input.all(k, input[k].n > 3)", vec![("input", map(10, 9, object()))], 82),
        ("input.all(k, input[k].all(x, true))", vec![("input", map(5, 9, map(10, 9, object())))], 187),
        ("input.all(k, k.contains(k))", vec![("input", map(5, 10, object()))], 32),
        (
            "input.all(k, input[k].all(k, true) && k.contains(k))",
            vec![("input", map(2, 5, map(2, 5, object())))],
            34,
        ),
        ("(a + b).all(x, true)", vec![("a", list(10, Size::Scalar)), ("b", list(10, Size::Scalar))], 64),
        ("'abcdefg'.contains(a + b)", vec![("a", Size::Text(10)), ("b", Size::Text(10))], 6),
        ("a.size() == b.size()", vec![("a", list(10, Size::Scalar)), ("b", list(10, Size::Scalar))], 5),
        (
            "input.endsWith('abcdefghijklmnopqrstuvwxyz') == other.endsWith('abcdefghijklmnopqrstuvwxyz')",
            text(500),
            9,
        ),
        ("((5 != 6) == (1 == 2)) == ((3 <= 4) == (9 != 9))", vec![], 7),
        ("[1,2,3,4,5].filter(x, x % 2 == 0)", vec![], 101),
        ("[1,2,3,4,5].map(x, x)", vec![], 86),
        ("[1,2,3,4,5].map(x, x).filter(x, x % 2 == 0)", vec![], 177),
        ("[1,2,3,4,5].map(x, x).exists(x, x == 5) == true", vec![], 118),
        ("[1,2,3,4,5].map(x, x)[4]", vec![], 87),
        ("[[1,2],[1,2],[1,2],[1,2],[1,2]][4]", vec![], 61),
        ("{'a': [1,2], 'b': [1,2], 'c': [1,2], 'd': [1,2], 'e': [1,2]}.b", vec![], 81),
        ("[[1, 1], [2, 2], [3, 3], [4, 4], [5, 5]].all(y, y.all(y, y == 1))", vec![], 136),
        ("[1,2,3,4,5].map(x, [x, x]).all(y, y.all(y, y == 1))", vec![], 217),
        (
            "['a', 'ab', 'abc', 'abcd', 'abcde'].map(x, [x, x]).all(y, y.all(y, y.startsWith('a')))",
            vec![],
            217,
        ),
        ("[1,2,3,4,5].map(x, x).map(x, x) + [1]", vec![], 173),
        ("[1,2,3].all(i, i in [1,2,3].map(j, j + j))", vec![], 230),
        ("dyn([1,2,3]).all(i, i in dyn([1,2,3]).map(j, j + j))", vec![], 234),
        ("{'hello': 'hi'}['hello'] != {'hello': 'bye'}['hello']", vec![], 63),
        ("['hello', 'hi'][0] != ['hello', 'bye'][1]", vec![], 23),
        ("type(1)", vec![], 1),
        ("type(1) == int", vec![], 1_844_674_407_370_955_266),
        ("timestamp('2011-08-18T00:00:00.000+01:00') + duration('19h3m37s10ms') == timestamp(1)", vec![], 5),
    ];
    for (source, variables, expected) in table {
        assert_eq!(cost(source, &variables), expected, "{source}");
    }
}

#[test]
fn function_costs_match_upstream() {
    let table = [
        ("'ABCDEFGHIJ abcdefghij'.lowerAscii()", 3),
        ("'ABCDEFGHIJ abcdefghij'.upperAscii() == 'abcdefghij ABCDEFGHIJ'.upperAscii()", 9),
        ("strings.quote('ABCDEFGHIJ abcdefghij')", 3),
        ("strings.quote('ABCDEFGHIJ abcdefghij') == strings.quote('ABCDEFGHIJ abcdefghij')", 11),
        ("'abc 123 def 123'.replace('123', '456')", 3),
        ("'abc 123 def 123'.replace('', 'x')", 3),
        ("'abc 123 def 123'.split(' ', 1)", 3),
        ("'abc 123 def 123'.substring(5, 8)", 2),
        ("'  abc 123 def 123  '.trim()", 2),
        ("'abc 123 def 123'.find('123')", 2),
        ("'abc 123 def 123'.findAll('123', 1)", 2),
        ("jsonpatch.escapeKey('abc/def~ abc/def~')", 2),
        ("[1, 2, 3, 4, 5].sum()", 15),
        ("[uint(1), uint(2), uint(3), uint(4), uint(5)].max()", 20),
        ("[true, false, true, false, true].isSorted()", 15),
        ("url('https:://kubernetes.io/')", 3),
        ("url('https:://kubernetes.io/').getHost()", 4),
        ("ip('192.168.0.1').family()", 3),
        ("ip('192.168.0.1') == ip('192.168.0.1')", 5),
        ("ip.isCanonical('2001:db8:3333:4444:5555:6666:7777:8888')", 8),
        ("cidr('192.168.0.0/16').prefixLength()", 3),
        ("cidr('192.168.0.0/16').ip()", 3),
        ("cidr('192.168.0.0/16').containsIP('192.168.0.1')", 8),
        ("cidr('192.168.0.0/16').containsCIDR(cidr('192.168.0.0/24'))", 11),
        ("quantity('200M') == quantity('0.2G') && quantity('0.2G') == quantity('200M')", 6),
        ("quantity('50k').add(20).sub(quantity('100k')).sub(-50000).asInteger() > 0", 7),
        ("format.named('dns1123Subdomain').value().validate('my-name')", 34),
        ("format.named('dns1123Label').value() == format.named('dns1123Label').value()", 11),
        ("sets.contains([], [])", 21),
        ("sets.contains([1, 2, 3, 4], [2, 3])", 29),
        ("sets.contains([[1], [2, 3]], [[2, 3.0]])", 53),
        ("sets.equivalent([1, 2, 3], [3u, 2.0, 1])", 39),
        ("!sets.intersects([1], ['1', 2])", 24),
        ("semver('1234.56789012345.67890123456789')", 4),
        ("semver('1.0.0').compareTo(semver('1.2.3'))", 3),
        ("{'a': 1, 'b': 2}.all(k, v, v > 0)", 41),
        ("{'a': 1, 'b': 2}.exists(k, v, v > 0)", 43),
        ("{'a': 1, 'b': 2}.existsOne(k, v, v > 0)", 40),
        ("{'a': 1, 'b': 2}.transformMap(k, v, v < 5, v + 1)", 75),
        ("{'a': 1, 'b': 2}.transformMapEntry(k, v, {k: v + 1})", 131),
        ("[1, 2].exists(i, v, v > 0)", 23),
        ("[1, 2].transformList(i, v, v < 5, v + 1)", 53),
    ];
    for (source, expected) in table {
        assert_eq!(cost(source, &[]), expected, "{source}");
    }
    let authorizer = |source: &str| {
        let variables = [("authorizer", Type::Named("authorizer"))];
        Program::compile(source, &variables).unwrap().estimate(&[("authorizer", Size::Record(Rc::new([])))])
    };
    assert_eq!(authorizer("authorizer.path('/healthz').check('get').allowed()"), 350_003);
    let selected = "authorizer.group('').resource('pods').fieldSelector(\
                    'spec.nodeName=example-node-name.fully.qualified.domain.name.example.com')";
    assert_eq!(authorizer(selected), 1821);
}

#[test]
fn optional_costs_match_upstream() {
    let schema = json!({"type": "object", "properties": {"l": {"type": "array", "items": {"type": "string"}},
        "obj": {"type": "object", "properties": {"field": {"type": "string"}}}}});
    let schema = from_crd(&schema).unwrap();
    let table = [
        ("optional.of('a').hasValue()", 2),
        ("optional.none().or(optional.of('a')).hasValue()", 4),
        ("optional.of('a').optMap(v, v == 'value').hasValue()", 18),
        ("self.obj.?field.orValue('v') == 'a'", 5),
        ("optional.of([1, 2, 3, 4, 5]).optMap(v, v.size()).hasValue()", 38),
        ("self.l[?0].optMap(v, v == 'a').hasValue()", 22),
    ];
    for (source, expected) in table {
        assert_eq!(cost(source, &[("self", Size::Schema(&schema))]), expected, "{source}");
    }
}

/// Parses a schema, replacing the placeholder `N` with `limit`, or dropping it for `None`.
fn schema(text: &str, limit: Option<u64>) -> Value {
    let limits = ["maxItems", "maxProperties", "maxLength"];
    let mut schema: Value = serde_json::from_str(text).unwrap();
    fn walk(value: &mut Value, limits: &[&str], limit: Option<u64>) {
        let Some(fields) = value.as_object_mut() else { return };
        for name in limits {
            if fields.get(*name) == Some(&json!("N")) {
                match limit {
                    Some(limit) => drop(fields.insert((*name).to_owned(), limit.into())),
                    None => drop(fields.remove(*name)),
                }
            }
        }
        fields.values_mut().for_each(|value| walk(value, limits, limit));
    }
    walk(&mut schema, &limits, limit);
    schema
}

fn array(items: &str) -> String {
    format!(r#"{{"type":"array","maxItems":"N","items":{items}}}"#)
}

fn mapping(values: &str) -> String {
    format!(r#"{{"type":"object","maxProperties":"N","additionalProperties":{values}}}"#)
}

#[test]
fn schema_bounds_rule_cost() {
    let of = |ty: &str| format!(r#"{{"type":"{ty}"}}"#);
    let formatted = |format: &str| format!(r#"{{"type":"string","format":"{format}"}}"#);
    let int_or_string = r#"{"x-kubernetes-int-or-string":true}"#;
    let text = r#"{"type":"string","maxLength":"N"}"#.to_owned();
    let bytes = r#"{"type":"string","format":"byte","maxLength":"N"}"#.to_owned();
    let object = r#"{"type":"object","required":["required"],"properties":{"required":{"type":"string"},"optional":{"type":"string"}}}"#;
    let limited = r#"{"type":"object","maxProperties":"N","required":["required"],"properties":{"required":{"type":"string"},"optional":{"type":"string"}}}"#;
    let enumerated = r#"{"type":"string","maxLength":"N","enum":["A","B","C","LongValue"]}"#.to_owned();
    let fields = |fields: &str| format!(r#"{{"type":"object","properties":{{{fields}}}}}"#);
    // The schema, the rule, its cost without limits, the limit, and its cost with that.
    let table: Vec<(String, &str, u64, u64, u64)> = vec![
        (array(&of("number")), "self.all(x, true)", 4_718_591, 10, 32),
        (array(&of("string")), "self.all(x, true)", 3_145_727, 20, 62),
        (array(&of("boolean")), "self.all(x, true)", 1_887_437, 5, 17),
        (array(object), "self.all(x, true)", 555_128, 50, 152),
        (mapping(&of("number")), "self.all(x, true)", 1_348_169, 10, 32),
        (mapping(&of("number")), "has(self.x)", 1, 100, 1),
        (mapping(&of("string")), "self.all(x, true)", 1_179_647, 3, 11),
        (mapping(&of("boolean")), "self.all(x, true)", 943_718, 100, 302),
        (text.clone(), "self.contains('test')", 314_574, 10, 5),
        (text.clone(), "self.startsWith('test')", 2, 15, 2),
        (text.clone(), "size(self + 'hello') > size('hello')", 314_578, 4, 7),
        (array(&of("number")), "self[1] == 0.0", 2, 5000, 2),
        (array(&of("string")), "self[1] == self[1]", 314_577, 8, 314_577),
        (text.clone(), "self.matches('x')", 314_574, 50, 22),
        (text.clone(), r#""".matches("(((((((((())))))))))[0-9]")"#, 7, 10, 7),
        (text.clone(), "self.matches('')", 1, 100, 1),
        (mapping(&text), "self.all(x, x.contains(self[x]))", 2_752_507, 10, 72),
        (mapping(&of("number")), "self['x'] == 0.0", 2, 0, 2),
        (text.clone(), "self == 'x'", 2, 0, 1),
        (bytes, "self == b'x'", 2, 0, 1),
        (array(&of("number")), "self.all(x, x == 0.0)", 6_291_454, 3 * 1024 * 2048, 25_165_826),
        (array(&mapping(limited)), "self.all(x, x['y'].required == 'z')", 7_340_027, 10, 72),
        (array(int_or_string), "self.all(x, true)", 4_718_591, 10, 32),
        (array(int_or_string), "self[0] == 5", 3, 10, 3),
        (array(object), "self[0] == null", 2, 422, 2),
        (array(&array(&of("number")).replace(r#""maxItems":"N","#, "")), "self[0][0] == -1.0", 3, 51, 3),
        (
            array(&mapping(&of("number")).replace(r#""maxProperties":"N","#, "")),
            "self.all(x, x.y == 25.2)",
            6_291_452,
            12,
            74,
        ),
        (array(&formatted("duration")), "self.all(x, true)", 2_359_295, 5, 17),
        (array(&formatted("duration")), "self[0].getHours() == 2", 4, 525, 4),
        (array(&formatted("date")), "self.all(x, true)", 725_936, 15, 47),
        (array(&formatted("date-time")), "self.all(x, true)", 428_963, 25, 77),
        (array(&formatted("date-time")), "self[2].getMinutes() == 45", 4, 99, 4),
        (mapping(int_or_string), "self.all(x, true)", 1_348_169, 15, 47),
        (mapping(object), "self.all(x, true)", 428_963, 20, 62),
        (mapping(&formatted("duration")), "self.all(x, true)", 1_048_577, 5, 17),
        (mapping(&formatted("date")), "self.all(x, true)", 524_288, 10, 32),
        (mapping(&formatted("date-time")), "self.all(x, true)", 349_526, 25, 77),
        (array(&text), "self.join(' ') == 'aa bb'", 329_853_068_905, 10, 43),
        (array(&text), "self.isSorted() == true", 329_854_432_052, 10, 52),
        (
            fields(&format!(
                r#""str":{text},"before":{{"type":"string","maxLength":2}},"after":{{"type":"string","maxLength":4}}"#
            )),
            "self.str.replace(self.before, self.after) == 'does not matter'",
            629_154,
            4,
            12,
        ),
        (
            fields(&format!(r#""str":{text},"separator":{text}"#)),
            "self.str.split(self.separator) == []",
            629_160,
            10,
            22,
        ),
        (text.clone(), "self.lowerAscii() == 'lower!'", 314_575, 10, 6),
        (mapping(&of("integer")), "oldSelf.size() == self.size()", 5, 10, 5),
        (mapping(&formatted("date-time")), "self['a'] == self['b']", 8, 7, 8),
        (mapping(&formatted("duration")), "self['c'] == self['d']", 8, 42, 8),
        (enumerated, "self.contains('A')", 2, 1000, 401),
    ];
    for (text, rule, free, limit, limited) in table {
        for (limit, expected) in [(None, free), (Some(limit), limited)] {
            let root = json!({"type": "object", "properties": {"value": schema(&text, limit)}});
            let root = from_crd(&root).unwrap();
            let schema = root.child("value").unwrap();
            let variables = [("self", Size::Schema(schema)), ("oldSelf", Size::Schema(schema))];
            assert_eq!(cost(rule, &variables), expected, "{rule} of {text} with {limit:?}");
        }
    }
}

#[test]
fn unbounded_values_increase_rule_cost() {
    let texts = json!({"type": "array", "items": {"type": "string"}});
    let few = json!({"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 20}});
    let schema = json!({"type": "object", "properties": {
        "texts": texts, "few": few, "text": {"type": "string"}, "short": {"type": "string", "maxLength": 32},
        "n": {"type": "integer"}, "map": {"type": "object", "additionalProperties": {"type": "string"}}}});
    let schema = from_crd(&schema).unwrap();
    let cost = |source: &str| cost(source, &[("self", Size::Schema(&schema))]);
    let cheap = [
        "self.n > 3 && self.n < 9",
        "self.text == 'a'",
        "self.text.startsWith('a')",
        "self.texts.all(t, t != '')",
        "self.few.all(a, self.few.exists_one(b, a == b))",
        "self.short.matches('^[a-z]+$')",
        "!has(self.map) || self.map.all(k, k != '')",
        "'got %d'.format([self.n]) != ''",
        "self.few.map(x, x + 'a').size() < 3",
        "'at most ' + string(self.n) + ', not ' + self.?short.orValue('none') != ''",
        "self.?short.optMap(s, s + '!').orValue('') != '' && !self.?n.hasValue()",
    ];
    for source in cheap {
        assert!(cost(source) < LIMIT, "{source}: {}", cost(source));
    }
    let dear = [
        "self.texts.all(a, self.texts.exists(b, a == b))",
        "self.texts.all(t, t.matches('^[a-z]+$'))",
        "self.texts.all(t, t in self.texts.map(n, n))",
        "self.text.contains(self.text)",
    ];
    for source in dear {
        assert!(cost(source) > 100 * LIMIT, "{source}: {}", cost(source));
    }
}
