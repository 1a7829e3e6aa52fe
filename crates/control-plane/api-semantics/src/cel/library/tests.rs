//! Expressions that exercise each library.

use crate::cel::{Budget, CelValue, Program};

fn run(source: &str) -> Result<CelValue, String> {
    let program = Program::compile(source, &[]).map_err(|error| error.to_string())?;
    program.evaluate(&[], &mut Budget::default()).map_err(|error| error.to_string())
}

#[test]
fn functions_return_the_results_of_kubernetes() {
    let rows = [
        "1 / 0 == 1 || true",
        "[0, 1].exists(x, 1 / x == 1) && ![0, 2].all(x, 1 / x == 1)",
        "'é,b'.indexOf('b') == 2 && 'abab'.lastIndexOf('ab', 1) == 0 && 'a'.indexOf('', 5) == 5",
        "'éab'.split('', 2) == ['é', 'ab'] && 'éab'.substring(1, 2) == 'a' && 'a'.charAt(1) == ''",
        "'%s'.format([[1.5, 'a', duration('1m')]]) == '[1.500000, \"a\", duration(\"60s\")]'",
        "'%.1f %x %s'.format([-1234.5, -255, {'b': 1, 'a': 2}]) == '-1,234.5 -ff {\"a\":2, \"b\":1}'",
        "['x', 'y'].includes('y') && ![[7]].includes(7) && 'gpu'.includes('gpu') && !'gpu'.includes('g')",
        "type([1.5].filter(x, false).sum()) == double && [2, 1].min() == 1",
        "quantity('1Mi').isInteger() && !quantity('.5Mi').isInteger() && !quantity('1.0').isInteger()",
        "quantity('1k').sub(1).asInteger() == 999 && quantity('2').sub(1) == quantity('1')",
        "cidr('10.0.0.1/8').containsCIDR('10.1.0.0/16') && !cidr('::/0').containsIP('10.0.0.1')",
        "!isIP('010.0.0.1') && !isIP('::ffff:1.2.3.4') && !isCIDR('10.0.0.0/08') && !ip.isCanonical('::A')",
        "semver('1.0.0-2').isLessThan(semver('1.0.0-a')) && semver('v01.2', true) == semver('1.2.0+a')",
        "!format.uri().validate('/a').hasValue() && !format.dns1035LabelPrefix().validate('a-').hasValue()",
    ];
    for source in rows {
        assert_eq!(run(source), Ok(CelValue::Bool(true)), "{source}");
    }
}

#[test]
fn functions_fail_as_in_kubernetes() {
    let rows = [
        ("9223372036854775807 + 1", "integer overflow"),
        ("uint(-1)", "unsigned integer overflow"),
        ("[1][1]", "index out of bounds: 1"),
        ("[null].sum()", "no such overload"),
        ("[int].all(x, x == x)", "reference to undefined type: x"),
        ("quantity('1') == quantity('2').sub(1)", "no such overload"),
        ("timestamp('9999-12-31T23:59:59Z') + duration('1s')", "timestamp overflow"),
    ];
    for (source, message) in rows {
        assert_eq!(run(source), Err(message.to_owned()), "{source}");
    }
}
