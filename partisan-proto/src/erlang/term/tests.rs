//! Tests of terms: the recorded frames, hostile bytes, order, text and conversion.

use std::collections::BTreeMap;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cmp::Ordering;

use ::serde::{Deserialize, Serialize};

use super::encode::Form;
use super::*;
use crate::erlang::testing::{self, Frame};

fn decode(bytes: &[u8]) -> Result<Term, TermError> {
    Term::decode(bytes, 1 << 20)
}

fn atom(text: &'static str) -> Term {
    Term::atom(text)
}

#[test]
fn recorded_frames_decode_to_their_terms_and_encode_to_their_bytes() {
    let frames = testing::frames();
    assert_eq!(frames.len(), 65);
    for Frame { name, text, bytes } in frames {
        let body = &bytes[4..];
        assert_eq!(
            u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize,
            body.len(),
            "{name}"
        );

        let term = decode(body).unwrap();
        if name != "raw_pid" {
            // `raw_pid` is exempt, because its recorded text gives two opaque terms as raw bytes.
            assert_eq!(term.to_string(), text, "{name}");
        }

        // OTP 26 and later encode atoms as `SMALL_ATOM_UTF8_EXT` (119).
        let form = if body[3] == 119 { Form::Short } else { Form::Partisan };
        let mut encoded = Vec::new();
        term.encode_as(form, &mut encoded).unwrap();
        // Compressed frames cannot be reproduced byte for byte. Nor can plum_db's, because no
        // `Form` combines short atoms with Partisan's nested alias lists.
        if body[1] == 80 || name.starts_with("plum_db") {
            assert_eq!(decode(&encoded).unwrap(), term, "{name}");
        } else {
            assert_eq!(encoded, body, "{name}");
        }
    }
}

#[test]
fn truncated_frame_is_an_error() {
    for Frame { name, bytes, .. } in testing::frames() {
        for end in 4..bytes.len() {
            assert!(decode(&bytes[4..end]).is_err(), "{name} up to {end}");
        }
    }
}

#[test]
fn length_fields_are_not_trusted() {
    // Tags of terms with a length field, which here claims more than the input has.
    for tag in [105, 107, 108, 109, 111, 116, 77, 112] {
        let claim = [131, tag, 255, 255, 255, 255, 0, 0];
        assert!(decode(&claim).is_err(), "{tag}");
    }

    // A compressed term (80) and a binary (109) over the size limit.
    assert_eq!(decode(&[131, 80, 255, 0, 0, 0, 1]), Err(TermError::TooLong { limit: 1 << 20 }));
    let zeros = vec![0; 2 << 20];
    let mut long = vec![131, 109];
    long.extend_from_slice(&(zeros.len() as u32).to_be_bytes());
    long.extend_from_slice(&zeros);
    assert_eq!(decode(&long), Err(TermError::TooLong { limit: 1 << 20 }));

    // A list (108) of too many empty lists (106).
    let mut many = vec![131, 108];
    many.extend_from_slice(&(MAX_TERMS as u32 + 1).to_be_bytes());
    many.resize(MAX_TERMS + 10, 106);
    assert_eq!(Term::decode(&many, usize::MAX), Err(TermError::TooManyTerms));
}

#[test]
fn deep_terms_are_refused_and_dropped_without_much_stack() {
    // One-element tuples (104) around an empty list (106).
    let nested = |levels: usize| {
        let mut bytes = vec![131];
        bytes.extend([104, 1].repeat(levels));
        bytes.push(106);
        bytes
    };

    assert!(decode(&nested(MAX_DEPTH)).is_ok());
    assert_eq!(decode(&nested(MAX_DEPTH + 1)), Err(TermError::TooDeep));
    assert_eq!(decode(&nested(100_000)), Err(TermError::TooDeep));

    // A list (108) in the tail of a list adds no depth.
    let mut tail = vec![131];
    tail.extend([108, 0, 0, 0, 1, 106].repeat(100_000));
    tail.push(106);
    assert_eq!(decode(&tail).unwrap().as_list().map(<[Term]>::len), Some(100_000));

    // A term that the program builds can be deeper than any decoded one.
    let mut term = Term::list([]);
    for level in 0..1_000_000 {
        term = match level % 3 {
            0 => Term::tuple([term]),
            1 => Term::improper([term], atom("x")),
            _ => Term::Map([(Term::Integer(1), term)].into_iter().collect()),
        };
    }
    assert_eq!(term.encode(&mut Vec::new()), Err(TermError::TooDeep));
    drop(term);
}

#[test]
fn a_reference_in_the_tail_of_a_list_is_one_flat_list() {
    let reference = Term::improper([atom("a@h")], Term::text("#Ref<0.1>"));
    let nested = Term::improper([atom("alias")], reference);
    let flat = Term::improper([atom("alias"), atom("a@h")], Term::text("#Ref<0.1>"));
    assert_eq!(nested, flat);
    // The same list with both elements in front of the tail.
    let bytes = [131, 108, 0, 0, 0, 2, 119, 1, b'a', 119, 1, b'b', 97, 1];
    let expected = Term::improper([atom("a")], Term::improper([atom("b")], Term::Integer(1)));
    assert_eq!(decode(&bytes), Ok(expected));
}

#[test]
fn terms_have_the_order_of_erlang() {
    let big = |negative, bytes: &[u8]| Term::from_magnitude(negative, bytes).unwrap();
    let map = |entries: &[(Term, Term)]| Term::Map(entries.iter().cloned().collect());
    let one = || Term::Integer(1);
    let sorted = [
        big(true, &[0; 0]),
        one(),
        Term::Float(1.0),
        Term::Float(1.5),
        Term::Integer(2),
        Term::Float(9_007_199_254_740_992.0),
        Term::Integer(9_007_199_254_740_993),
        Term::Integer(i64::MAX),
        Term::Float(9_223_372_036_854_775_808.0),
        big(false, &[1, 0, 0, 0, 0, 0, 0, 0x80]),
        Term::Float(1e300),
        atom("a"),
        atom("b"),
        decode(&[131, 88, 119, 1, b'a', 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]).unwrap(),
        Term::tuple([atom("z")]),
        Term::tuple([one(), one()]),
        map(&[]),
        map(&[(one(), atom("z"))]),
        map(&[(atom("a"), one())]),
        map(&[(atom("a"), one()), (atom("b"), one())]),
        map(&[(atom("a"), one()), (atom("c"), Term::Integer(0))]),
        Term::list([]),
        Term::improper([one()], map(&[])),
        Term::list([one()]),
        Term::list([one(), one()]),
        Term::improper([one()], Term::text("")),
        Term::list([atom("a")]),
        Term::text(""),
        Term::text("a"),
        Term::BitString(vec![b'a', 0], 1),
        Term::text("ab"),
        Term::text("b"),
    ];

    for (a, left) in sorted.iter().enumerate() {
        for (b, right) in sorted.iter().enumerate() {
            assert_eq!(left.cmp(right), a.cmp(&b), "{left} and {right}");
        }
    }

    // The integer is -(2^63 + 1), and the float -2^63.
    let negative =
        [big(true, &[1, 0, 0, 0, 0, 0, 0, 0x80]), Term::Float(-9_223_372_036_854_775_808.0)];
    assert_eq!(negative[0].cmp(&negative[1]), Ordering::Less);
    assert_eq!(Term::Integer(i64::MIN).cmp(&negative[1]), Ordering::Less, "equal, so by type");
}

#[test]
fn keys_of_a_map_are_unique_and_sorted_by_type_first() {
    let map: Map = [(Term::Float(1.0), 1), (Term::Integer(2), 2), (Term::Float(1.0), 3)]
        .map(|(key, value)| (key, Term::Integer(value)))
        .into_iter()
        .collect();
    assert_eq!(Term::Map(map).to_string(), "#{2 => 2,1.0 => 3}");
}

#[test]
fn terms_are_shown_as_by_the_shell() {
    let shown = [
        (atom("ok"), "ok"),
        (atom("Ok"), "'Ok'"),
        (atom("it's"), "'it\\'s'"),
        (atom("end"), "'end'"),
        (Term::Float(1.0), "1.0"),
        (Term::Float(1e22), "1.0e22"),
        (Term::Float(-1.25e-7), "-1.25e-7"),
        (Term::charlist("a\n\"b\""), "\"a\\n\\\"b\\\"\""),
        (Term::list([Term::Integer(1), Term::Integer(2)]), "[1,2]"),
        (Term::text("grün"), "<<\"grün\"/utf8>>"),
        (Term::Binary(vec![0, 255]), "<<0,255>>"),
        (Term::BitString(vec![1, 0xa0], 3), "<<1,5:3>>"),
        (Term::from(u128::MAX), "340282366920938463463374607431768211455"),
        (Term::from(i128::MIN), "-170141183460469231731687303715884105728"),
        (Term::from(10_u128.pow(30)), "1000000000000000000000000000000"),
    ];

    for (term, text) in shown {
        assert_eq!(term.to_string(), text);
        let mut bytes = Vec::new();
        term.encode(&mut bytes).unwrap();
        assert_eq!(decode(&bytes), Ok(term));
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Clear,
    Get(String),
    Add(i64, i64),
    Put { key: String, value: Option<u128>, raw: Term, tag: Atom, pairs: BTreeMap<u8, bool> },
}

#[test]
fn types_convert_to_terms_and_back() {
    let put = Request::Put {
        key: "k".into(),
        value: Some(u128::MAX),
        raw: Term::improper([Term::Integer(1)], Term::Integer(2)),
        tag: Atom::new("x").unwrap(),
        pairs: [(1, true)].into(),
    };
    let text = format!(
        "{{put,#{{key => <<\"k\">>,pairs => #{{1 => true}},raw => [1|2],tag => x,value => {}}}}}",
        u128::MAX
    );
    let converted = [
        (Request::Clear, "clear"),
        (Request::Get("k".into()), "{get,<<\"k\">>}"),
        (Request::Add(2, -3), "{add,2,-3}"),
        (put, &text),
    ];

    for (request, text) in converted {
        let term = to_term(&request).unwrap();
        assert_eq!(term.to_string(), text);
        assert_eq!(from_term(term), Ok(request));
    }

    let get = Term::tuple([atom("get"), Term::charlist("text")]);
    assert_eq!(from_term(get), Ok(Request::Get("text".into())));
    assert_eq!(from_term(atom("undefined")), Ok(None::<u8>));
    assert_eq!(from_term(atom("ok")), Ok(()));
    assert_eq!(from_term(Term::tuple([atom("a"), Term::Float(0.5)])), Ok(("a".to_string(), 0.5)));

    let error = from_term::<Request>(Term::tuple([atom("add"), Term::Integer(1)])).unwrap_err();
    assert!(error.to_string().contains("length"), "{error}");
    let error = from_term::<Vec<u8>>(atom("x")).unwrap_err();
    assert_eq!(error.to_string(), "expected a list, found x");
}

#[test]
fn otp_29_native_record_round_trips() {
    let bytes = testing::from_hex("834300000002007705745f7265637705706f696e7477017877017961016102");
    let record = Term::decode(&bytes, 100).unwrap();
    assert_eq!(record.to_string(), "#t_rec:point{...}");
    assert!(matches!(&record, Term::Opaque(opaque) if opaque.is_record()));

    let mut again = Vec::new();
    from_term::<Term>(to_term(&record).unwrap()).unwrap().encode(&mut again).unwrap();
    assert_eq!(again, bytes);

    assert!(Term::tuple([Term::Integer(1)]) < record && record < Term::Map(Map::new()));
    assert!((0..bytes.len()).all(|length| Term::decode(&bytes[..length], 100).is_err()));

    // Records (67) with one field, each inside the previous one.
    let nested = [&[131][..], &[67, 0, 0, 0, 1, 0, 119, 0, 119, 0, 119, 0].repeat(MAX_DEPTH + 1)];
    assert_eq!(Term::decode(&nested.concat(), 1 << 20), Err(TermError::TooDeep));
}

#[test]
fn the_data_of_elixir_programs_is_read_and_written() {
    use ::serde::Deserialize;
    use alloc::string::String;

    #[derive(Debug, PartialEq, Deserialize)]
    struct User {
        name: String,
        nickname: Option<String>,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        user: User,
    }

    let user = |name| {
        let pid = Term::improper([Term::atom("alice@one")], Term::text("#Pid<0.9.0>"));
        let entries = [("name", name), ("nickname", Term::atom("nil")), ("owner", pid)];
        Term::Map(entries.into_iter().map(|(key, value)| (Term::atom(key), value)).collect())
    };
    let expected = || User { name: "ada".into(), nickname: None };
    assert_eq!(from_term(user(Term::text("ada"))), Ok(expected()));
    assert_eq!(from_term(user(Term::atom("ada"))), Ok(Flat { user: expected() }));
    for missing in ["nil", "undefined"].map(Term::atom) {
        let map = Term::Map([(missing.clone(), Term::Integer(1))].into_iter().collect());
        let read: BTreeMap<String, u8> = from_term(map).unwrap();
        assert_eq!(read[&missing.to_string()], 1, "a key is never missing");
        assert!(
            from_term::<User>(user(missing.clone())).unwrap_err().to_string().contains("`Option`")
        );
        assert!(from_term::<Flat>(user(missing)).is_err());
    }

    let binary = || Term::Binary(vec![0, 255]);
    assert_eq!(from_term(binary()), Ok(vec![0_u8, 255]));
    assert!(from_term::<Vec<u32>>(binary()).is_err());

    let value = (Some(vec![None::<u8>]), Term::atom("undefined"));
    let written =
        [Dialect::Erlang, Dialect::Elixir].map(|it| it.to_term(&value).unwrap().to_string());
    assert_eq!(written, ["{[undefined],undefined}", "{[nil],undefined}"]);
}

#[test]
fn under_a_tag_undefined_is_a_missing_value_and_no_variant() {
    use ::serde::Deserialize;
    use alloc::string::String;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum State {
        Undefined,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind", rename_all = "snake_case")]
    enum Tagged<T> {
        Door { state: T },
        Undefined,
    }

    let tagged = |kind| {
        let entries = [("kind", kind), ("state", "undefined")].into_iter();
        Term::Map(entries.map(|(key, value)| (Term::atom(key), Term::atom(value))).collect())
    };
    // The reader cannot tell these three apart.
    assert_eq!(from_term(tagged("door")), Ok(Tagged::Door { state: None::<String> }));
    assert_eq!(from_term(tagged("door")), Ok(Tagged::Door { state: None::<State> }));
    assert!(from_term::<Tagged<State>>(tagged("door")).is_err());

    assert_eq!(from_term(tagged("undefined")), Ok(Tagged::<State>::Undefined));
    assert_eq!(from_term(Term::atom("undefined")), Ok(State::Undefined));
}
