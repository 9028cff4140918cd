//! Erlang's order of terms.
//!
//! All nodes must sort the member list identically. Erlang nodes compare the lists as they are, so
//! a different order would make them gossip forever.

use core::cmp::Ordering;

use super::Term;

/// The ranks of lists among the types: see [`rank`].
const EMPTY_LIST_RANK: u8 = 9;
const LIST_RANK: u8 = 10;

/// How an integer compares with a float.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Numbers {
    /// By value, as `<` and `==` do. So `1` and `1.0` are equal.
    ByValue,
    /// Every integer is less than every float, as among the keys of a map.
    ByType,
}

impl Ord for Term {
    /// Erlang's term order (`<`). Ties, such as between `1` and `1.0`, are broken by type, with the
    /// integer first.
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other, Numbers::ByValue).then_with(|| cmp_exact(self, other))
    }
}

impl PartialOrd for Term {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Term {
    /// Erlang's `=:=`: an integer is never equal to a float.
    fn eq(&self, other: &Self) -> bool {
        cmp_exact(self, other).is_eq()
    }
}

impl Eq for Term {}

/// The order of the keys of a map.
pub(super) fn cmp_exact(a: &Term, b: &Term) -> Ordering {
    compare(a, b, Numbers::ByType)
}

/// The rank of a type among all types.
fn rank(term: &Term) -> u8 {
    match term {
        Term::Integer(_) | Term::BigInteger(_) | Term::Float(_) => 0,
        Term::Atom(_) => 1,
        Term::Opaque(opaque) if opaque.is_record() => 7,
        Term::Opaque(opaque) => opaque.kind() as u8,
        Term::Tuple(_) => 6,
        Term::Map(_) => 8,
        Term::List(list) if list.is_empty() => EMPTY_LIST_RANK,
        Term::List(_) | Term::ImproperList(_) => LIST_RANK,
        Term::Binary(_) | Term::BitString(..) => 11,
    }
}

fn compare(a: &Term, b: &Term, numbers: Numbers) -> Ordering {
    match (a, b) {
        (Term::Atom(a), Term::Atom(b)) => a.cmp(b),
        (Term::Opaque(a), Term::Opaque(b)) if a.is_record() == b.is_record() => a.cmp(b),
        (Term::Tuple(a), Term::Tuple(b)) => {
            a.len().cmp(&b.len()).then_with(|| sequence(a, b, numbers))
        }
        (Term::Map(a), Term::Map(b)) => a.len().cmp(&b.len()).then_with(|| {
            let keys = a.iter().zip(b.iter()).map(|(a, b)| cmp_exact(a.0, b.0));
            let values = a.iter().zip(b.iter()).map(|(a, b)| compare(a.1, b.1, numbers));
            first_difference(keys.chain(values))
        }),
        (Term::Binary(a), Term::Binary(b)) => a.cmp(b),
        _ if rank(a) != rank(b) => rank(a).cmp(&rank(b)),
        _ => match (elements(a), elements(b), bits(a), bits(b)) {
            (Some(a), Some(b), ..) => lists(a, b, numbers),
            (_, _, Some(a), Some(b)) => bit_strings(a, b),
            _ => cmp_numbers(a, b, numbers),
        },
    }
}

fn first_difference(mut orders: impl Iterator<Item = Ordering>) -> Ordering {
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

fn sequence(a: &[Term], b: &[Term], numbers: Numbers) -> Ordering {
    first_difference(a.iter().zip(b).map(|(a, b)| compare(a, b, numbers)))
}

/// The elements of a list, and its tail if that is not the empty list.
fn elements(term: &Term) -> Option<(&[Term], Option<&Term>)> {
    match term {
        Term::List(list) => Some((list, None)),
        Term::ImproperList(list) => {
            let (tail, elements) = list.split_last()?;
            Some((elements, Some(tail)))
        }
        _ => None,
    }
}

type Elements<'a> = (&'a [Term], Option<&'a Term>);

fn lists((a, tail_a): Elements<'_>, (b, tail_b): Elements<'_>, numbers: Numbers) -> Ordering {
    let common = sequence(a, b, numbers);
    if common.is_ne() {
        return common;
    }
    // What remains of each side is a nonempty list, its improper tail, or the empty list.
    let tail_rank = |tail: Option<&Term>| tail.map_or(EMPTY_LIST_RANK, rank);
    match (a.len().cmp(&b.len()), tail_a, tail_b) {
        (Ordering::Equal, Some(a), Some(b)) => compare(a, b, numbers),
        (Ordering::Equal, a, b) => tail_rank(a).cmp(&tail_rank(b)),
        (Ordering::Less, tail, _) => tail_rank(tail).cmp(&LIST_RANK),
        (Ordering::Greater, _, tail) => LIST_RANK.cmp(&tail_rank(tail)),
    }
}

/// The bytes of a bit string, and the number of bits used of the last one.
fn bits(term: &Term) -> Option<(&[u8], u8)> {
    match term {
        Term::Binary(bytes) => Some((bytes, 8)),
        Term::BitString(bytes, used) => Some((bytes, *used)),
        _ => None,
    }
}

/// Compares bit by bit, then by length. Each side is its bytes and the bits used in the last one.
fn bit_strings((a, used_a): (&[u8], u8), (b, used_b): (&[u8], u8)) -> Ordering {
    let length = |bytes: &[u8], used: u8| (bytes.len() * 8 + usize::from(used)).saturating_sub(8);
    let bits_a = length(a, used_a);
    let bits_b = length(b, used_b);

    let common = bits_a.min(bits_b);
    let whole = common / 8;
    let mask = !(0xff_u8 >> (common % 8));
    let rest = |bytes: &[u8]| bytes.get(whole).map_or(0, |byte| byte & mask);
    a[..whole].cmp(&b[..whole]).then(rest(a).cmp(&rest(b))).then(bits_a.cmp(&bits_b))
}

fn cmp_numbers(a: &Term, b: &Term, numbers: Numbers) -> Ordering {
    use Term::{BigInteger, Float, Integer};
    match (a, b) {
        (Integer(a), Integer(b)) => a.cmp(b),
        (BigInteger(a), BigInteger(b)) => a.cmp(b),
        (Integer(_), BigInteger(b)) if b.is_negative() => Ordering::Greater,
        (Integer(_), BigInteger(_)) => Ordering::Less,
        (BigInteger(_), Integer(_)) => cmp_numbers(b, a, numbers).reverse(),
        (Float(a), Float(b)) if numbers == Numbers::ByType => a.total_cmp(b),
        (Float(a), Float(b)) => a.partial_cmp(b).unwrap_or_else(|| a.total_cmp(b)),
        (Float(_), _) => cmp_numbers(b, a, numbers).reverse(),
        (_, Float(_)) if numbers == Numbers::ByType => Ordering::Less,
        (Integer(a), Float(b)) => cmp_with_float(*a, *b),
        (BigInteger(a), Float(b)) if b.is_finite() => a.cmp_float(*b),
        (BigInteger(_), Float(b)) => cmp_with_float(0, *b),
        // No other term is a number.
        _ => Ordering::Equal,
    }
}

/// Compares exactly, where a conversion to a float would round.
fn cmp_with_float(integer: i64, float: f64) -> Ordering {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if float.is_nan() || float.abs() > LIMIT || float == LIMIT {
        return if float.is_sign_negative() { Ordering::Greater } else { Ordering::Less };
    }
    // The cast truncates. If the integer parts are equal, the fraction decides.
    let whole = float as i64;
    integer.cmp(&whole).then_with(|| (whole as f64).partial_cmp(&float).unwrap_or(Ordering::Equal))
}
