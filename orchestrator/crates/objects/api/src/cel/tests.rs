//! Tests of evaluation, type checking and cost estimation.

use serde_json::json;

use super::*;

const DECLARED: [&str; 4] = ["self", "authorizer", "Object", "JSONPatch"];

fn eval_bool(text: &str) -> Outcome<bool> {
    let schema = json!({"properties": {
        "set": {"x-kubernetes-list-type": "set"}, "at": {"format": "date-time"}, "n": {"type": "number"},
        "span": {"format": "duration"},
        "ports": {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
    }});
    let object = json!({
        "set": [1, 2], "list": [1, 2], "at": "2020-01-01T00:00:00Z", "n": 1, "a-b": {"x": "ü"}, "namespace": "a",
        "span": "1w 2 Hours", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}],
    });
    let program = Program::compile(text, &DECLARED);
    let authorizer = Authorizer::default();
    let mut evaluator = Evaluator::new(BUDGET, &[]);
    evaluator.bind_authorizer(&authorizer, Check::new());
    let object = evaluator.import(&object, &schema);
    evaluator.bind("self", object);
    evaluator.eval_bool(&program)
}

#[test]
fn true_expressions() {
    let expressions = [
        "self.set == [2, 1] && self.list != [2, 1] && 2 in self.list && 'x' in self.a__dash__b",
        "self.at + duration('1h') > timestamp('2020-01-01T00:30:00Z') && self.n / 2.0 == 0.5",
        "size(self.a__dash__b.x) == 1 && self.__namespace__ == self.namespace",
        "has(self.n) && !has(self.m) && self.?m.x.orValue(3) == 3 && !self.list[?5].hasValue()",
        "self.m > 1 || true",
        "!!true && --1 == 1 && 1 < 1.5 && -self.list[0] < 0",
        "[0, 1].exists(x, 1 / x == 1) && ![0, 1].all(x, 1 / x == 2) && [1, 2].exists_one(x, x > 1)",
        "self.list.filter(x, x > 1) == [2] && self.list.map(x, x > 1, x * 2) == [4]",
        "{'b': 1, 'a': 2}.map(k, k) == ['a', 'b'] && self.list.all(i, x, x == i + 1)",
        "{'a': 1}.transformMap(k, v, v + 1) == {'a': 2} && self.list.sortBy(x, -x) == [2, 1]",
        "['a'].transformMapEntry(i, v, {v: i}) == {'a': 0} && [?self.?m, 1] == [1]",
        "self.?list.optMap(x, x.size()).value() == 2 && type(self.n) == double && type('') == string",
        r#"'a.b'.matches(r"""^\w\.b$""") && 'a.b'.matches('^a\\.b$') && "\"" == '"' && '\'' == "'""#,
        r#"r'\"'.size() == 2 && r"""a'"b""".size() == 4 && '\"' == '"'"#,
        "'a,b'.split(',').join('-').upperAscii() == 'A-B' && '%d'.format([1]) == string(1)",
        "quantity('1Gi').isGreaterThan(quantity('1G')) && cidr('10.0.0.0/8').containsIP('10.1.1.1')",
        "url('https://a:1/b').getHostname() == 'a' && sets.contains(self.list, [1]) && isIP('::1')",
        "format.dns1123Label().validate('A').hasValue() && ip('::1').family() == 6",
        "url('http://localhost:80').getScheme() == 'http' && url('https://u:p@[::1]:443').getPort() == '443'",
        "url('https://a?b=/').getEscapedPath() == '' && url('/a b:c').getEscapedPath() == '/a%20b:c'",
        "url('/a').getHost() == '' && url('h://[::1]').getHostname() == '::1' && url('/?a=b').getQuery() == {'a': ['b']}",
        "self.span == duration('170h') && duration('1000µs') == duration('1ms')",
        "'a1b22'.findAll('[0-9]+') == ['1', '22'] && 'äb'.findAll('.', 1) == ['ä'] && 'ä'.findAll('', -1) == ['', '']",
        "'a1'.find('[0-9]') == '1' && 'a'.find('b') == '' && 'ba'.matches(self.namespace)",
        "type(ip('::1')) == net.IP && [Object{}].all(o, type(o) == type) && type({}) == map",
        "Object{spec: Object.spec{a: 1}} != {'spec': {'a': 1}}",
    ];
    let outcomes = expressions.into_iter().map(|text| (text, eval_bool(text)));
    let wrong: Vec<_> = outcomes.filter(|(_, outcome)| *outcome != Ok(true)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn functions_give_upstreams_answers() {
    let mut wrong = Vec::new();
    let lines = include_str!("test_cases.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (text, error) = line.split_once(" ; ").unwrap_or((line, ""));
        let checked = Program::compile(text, &DECLARED).check(&[]);
        match checked.and_then(|_| eval_bool(text).map_err(|why| why.to_string())) {
            Ok(true) if error.is_empty() => {}
            Err(why) if !error.is_empty() && why.contains(error) => {}
            outcome => wrong.push((line, outcome)),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn what_upstream_does_not_compile_is_refused_but_runs_if_stored() {
    for (text, why) in [
        ("math.abs(-1) == 1", "undeclared reference to 'math.abs'"),
        ("isIPv4('192.0.2.1')", "undeclared reference to 'isIPv4'"),
        ("[2].includes(2) && 'a'.includes('a')", "undeclared reference to 'includes'"),
        ("min([1, 2]) == 1", "no matching overload for 'min'"),
        ("'1'.isQuantity()", "no matching overload for 'isQuantity'"),
        ("format.named('uuid').validate('a').hasValue()", "no matching overload for 'validate'"),
        ("'%d'.format([1, 2]) == '1'", "too many arguments"),
        ("'%d'.format([1]) in [1, '1']", "expected type 'int' but found 'string'"),
        ("{'a': 1, 'b': true}.b", "expected type 'int' but found 'bool'"),
    ] {
        let error = Program::compile(text, &[]).check(&[]).expect_err(text);
        assert!(error.contains(why), "{text}: {error}");
        assert_eq!(eval_bool(text), Ok(true), "{text}");
    }
}

#[test]
fn nested_type_names_must_match_their_fields_where_upstream_checks_them() {
    for (text, passes) in [
        ("Object{a: Object.a{b: [Object.a.b{}], c: {'k': Object.a.c{}}}}", true),
        ("Object{a: self.list + [Object.b{}]}", true),
        ("Object{a: Object{b: Object.c{}}.b}", true),
        ("[JSONPatch{value: Object.a.b{c: Object.a.b.c{}}}]", true),
        ("[JSONPatch{value: [Object.a{b: Object.c{}}]}]", true),
        ("Object{?a: optional.of([] + (self.list + [Object.b{}]))}", true),
        ("Object{a: true ? dyn(1) : Object.b{}}", true),
        ("Object{a: Object.b{}}", false),
        ("Object{a: [] + [Object.b{}]}", false),
        ("Object{a: (self.list + [Object.b{}]).map(x, x)}", false),
        ("Object{a: self.typed + [Object.b{}]}", false),
        ("Object{a: Object.a{b: self.list.map(x, Object.b{})}}", false),
        ("Object{?a: self.?n.optMap(x, Object.b{})}", false),
        ("[Object.b{}].map(x, Object{a: x})[0]", false),
        ("[JSONPatch{}] + [JSONPatch{value: Object.a{b: Object.c{}}}]", false),
    ] {
        let program = Program::compile(text, &DECLARED);
        program.check(&[]).expect(text);
        let mut evaluator = Evaluator::new(BUDGET, &[]);
        let object = evaluator.import(&json!({"list": [1], "typed": [1], "n": 1}), &json!(null));
        evaluator.mark_typed(field(&object, "typed").unwrap());
        evaluator.bind("self", object);

        let result = evaluator.run(&program).expect(text);
        match evaluator.check_type_names(&result) {
            Ok(()) => assert!(passes, "{text}"),
            Err(why) => assert!(!passes && why.contains("unexpected type name"), "{text}: {why}"),
        }
    }
}

#[test]
fn a_nested_value_of_another_type_fails_a_comparison_only_if_it_is_declared() {
    let item = json!({"type": "object", "properties": {"known": {"type": "array"}}});
    let schema = json!({"type": "array", "items": item});
    let items = json!([{"known": [1]}, {"unknown": [[1]]}, {"unknown": [1]}]);
    for (text, expected) in [
        ("self == [1, 1, 1]", None),
        ("1 in self", None),
        ("self[2] in self", Some(true)),
        ("self != [1, 1, 1]", Some(true)),
        ("self[0] == {'known': 1}", None),
        ("self[0] == {'known': null}", None),
        ("self[0] == {'known': ['a']}", Some(false)),
        ("self[1] == self[2]", Some(false)),
    ] {
        let program = Program::compile(text, &DECLARED);
        let mut evaluator = Evaluator::new(BUDGET, &[]);
        let items = evaluator.import(&items, &schema);
        evaluator.bind("self", items);
        assert_eq!(evaluator.eval_bool(&program).ok(), expected, "{text}");
    }
}

#[test]
fn evaluation_costs_what_it_costs_upstream() {
    let object = json!({
        "data": {"a": "a", "s": "ü".repeat(25)}, "metadata": {"finalizers": ["a/a", "a/b", "a/c"]},
    });
    let variables = [("big".to_owned(), Program::compile("lists.range(700).sort().size()", &[]))];
    let authorizer = Authorizer::default();

    let mut wrong = Vec::new();
    let lines = include_str!("test_costs.txt").lines().filter(|line| !line.starts_with('#'));
    for (expected, text) in lines.filter_map(|line| line.split_once(" ; ")) {
        let program = Program::compile(text, &["object", "variables", "authorizer"]);
        let checked = program.check(&[]).map(drop);
        let mut evaluator = Evaluator::new(BUDGET, &variables);
        evaluator.bind_authorizer(&authorizer, Check::new());
        let object = evaluator.import(&object, &json!(null));
        evaluator.bind("object", object);
        let outcome = evaluator.eval_bool(&program);
        if expected.parse::<usize>() != Ok(evaluator.last_cost()) {
            wrong.push((text, expected, evaluator.last_cost(), checked, outcome));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn failing_expressions() {
    let doubled = format!("['a']{} == []", ".map(x, x + x)".repeat(40));
    let shared = format!("[1]{} == []", ".map(x, [x, x])".repeat(40));
    for (text, why) in [
        ("self.m", "no such key: m"),
        ("1 + 'a' == 1", "no such overload"),
        ("duration('1h30') > duration('1s')", "type conversion error"),
        ("1", "must evaluate to bool"),
        ("other.a", "compilation failed: undeclared reference to 'other'"),
        ("self.frob()", "compilation failed: undeclared reference to 'frob'"),
        ("... [] bad expression", "Syntax error"),
        ("lists.range(1000000000000).size() > 0 || true", "cost limit exceeded"),
        ("[lists.range(999)].all(l, l.all(a, l.all(b, l.all(c, true))))", "cost limit exceeded"),
        (&doubled, "cost limit exceeded"),
        (
            &format!("['a']{}[0].split('') == []", ".map(x, x + x)".repeat(19)),
            "cost limit exceeded",
        ),
        (
            &format!(
                "[lists.range(60000)].all(l, {}true{})",
                "l.exists(x, ".repeat(9),
                ")".repeat(9)
            ),
            "cost limit exceeded",
        ),
        (&format!("[{}1] == []", "1,".repeat(20_000)), "more than 10000 operators"),
        (&format!("{}{}1", " ".repeat(40_000), "--".repeat(20_000)), "must evaluate to bool"),
        (&format!("[1]{} == []", ".map(x, Object{a: x, b: x})".repeat(40)), "cost limit exceeded"),
        (&shared, "cost limit exceeded"),
        (&format!("1{}", "+1".repeat(5000)), "max recursion depth exceeded"),
        (&format!("{}1{}", "(".repeat(500), ")".repeat(500)), "compilation failed"),
    ] {
        let outcome = eval_bool(text);
        assert!(
            outcome.as_ref().is_err_and(|error| error.to_string().contains(why)),
            "{text}: {outcome:?}"
        );
    }
}

#[test]
fn types_are_checked_and_costs_estimated() {
    let word = json!({"type": "string", "maxLength": 25});
    let schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"}, "a-b": word, "port": {"x-kubernetes-int-or-string": true},
        "words": {"type": "array", "maxItems": 10, "items": word},
        "map": {"type": "object", "maxProperties": 2, "additionalProperties": word},
    }});
    let this = Type::of_schema(&schema, true);
    for (text, expected) in [
        ("self.n > 1.5 && self.port == 'a'", "bool 6"),
        ("self.words.all(w, w.matches('^a+$'))", "bool 153"),
        ("self.map.map(k, self.map[k].size())", "list(int) 37"),
        ("self.?a__dash__b.orValue('').split(',')", "list(string) 3"),
        ("self.n == 'a'", "no matching overload for '_==_' applied to '(int, string)'"),
        ("self.words.exists(w, w.startsWith(1))", "applied to 'string.(int)'"),
        ("has(self.metadata.labels)", "undefined field 'labels'"),
        ("self.words[0].x", "type 'string' does not support field selection"),
        ("[self.port, 1]", "expected type 'dyn' but found 'int' in a literal"),
        ("self.`a-b`", "undefined field 'a-b'"),
        ("self == self.metadata", "applied to '(object, object)'"),
        ("self.n || true", "expected type 'bool' but found 'int'"),
        (&format!("[1]{}.size()", ".map(x, {x: x})".repeat(60)), "int 2711"),
    ] {
        let checked = Program::compile(text, &["self"]).check(&[("self", &this)]);
        let actual = checked.map_or_else(|why| why, |(of, cost)| format!("{of} {cost}"));
        assert!(actual.ends_with(expected), "{text}: {actual}");
    }
}
