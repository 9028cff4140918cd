//! Rules of `gen_statem` without a recorded trace, in the same notation.

use partisan_fuzz::statem::machine::{Deed, Delay, Kind, Manners, Move, Note, State};
use partisan_sim::tier;

use super::gen_statem::{
    Run, S, T, U, again, entering, insert, keep_state, plain, postponed, run, start, transition,
};

/// Asserts that a run ends in the state `to` with these events after the first `{enter,s,s}`.
fn assert_trace(run: Run, to: &str, events: &[&str]) {
    let events: Vec<String> = events.iter().map(|event| format!(",{event}")).collect();
    assert_eq!(run.trace(), format!("{{{to},[{{enter,s,s}}{}]}}", events.concat()));
}

#[test]
fn postponed_events_are_retried_after_a_state_change_in_order_before_the_mailbox() {
    let run = run([postponed("p1"), postponed("p2"), transition("go", T, []), plain("late")]);
    let events = ["{s,cast,p1}", "{s,cast,p2}", "{s,cast,go}", "{enter,s,t}"];
    let again = ["{t,cast,p1}", "{t,cast,p2}", "{t,cast,late}"];
    assert_trace(run, "t", &[&events[..], &again].concat());
}

#[test]
fn an_event_that_changes_the_state_can_be_postponed() {
    let run = run([postponed("p1"), transition("p2", T, [Deed::Postpone(true)]), plain("late")]);
    let events = ["{s,cast,p1}", "{s,cast,p2}", "{enter,s,t}"];
    assert_trace(
        run,
        "t",
        &[&events[..], &["{t,cast,p1}", "{t,cast,p2}", "{t,cast,late}"]].concat(),
    );
}

#[test]
fn an_event_that_is_postponed_again_keeps_its_place() {
    let stays = |label| postponed(label).when(T, Move::Keep, [Deed::Postpone(true)]);
    let to_u = Note::new("on").when(T, Move::Next(U), []);
    let run = run([stays("p1"), stays("p2"), transition("go", T, []), to_u]);
    let events = ["{s,cast,p1}", "{s,cast,p2}", "{s,cast,go}", "{enter,s,t}", "{t,cast,p1}"];
    let more = ["{t,cast,p2}", "{t,cast,on}", "{enter,t,u}", "{u,cast,p1}", "{u,cast,p2}"];
    assert_trace(run, "u", &[&events[..], &more].concat());
}

#[test]
fn the_last_postpone_action_wins() {
    let undecided = keep_state("p", [Deed::Postpone(true), Deed::Postpone(false)]);
    assert_trace(
        run([undecided, transition("go", T, [])]),
        "t",
        &["{s,cast,p}", "{s,cast,go}", "{enter,s,t}"],
    );
}

#[test]
fn a_zero_timeout_comes_after_the_queue_and_before_the_mailbox() {
    let run = run([keep_state("a", [start(Kind::G, 0, "gz"), insert("ne")]), plain("late")]);
    let events = ["{s,cast,a}", "{s,internal,ne}", "{s,{timeout,g},gz}", "{s,cast,late}"];
    assert_trace(run, "s", &events);
}

#[test]
fn an_event_timeout_of_zero_comes_before_the_mailbox() {
    let run = run([keep_state("a", [start(Kind::Event, 0, "ez")]), plain("late")]);
    assert_trace(run, "s", &["{s,cast,a}", "{s,timeout,ez}", "{s,cast,late}"]);
}

#[test]
fn a_zero_timeout_set_by_another_comes_after_existing_ones() {
    let x = keep_state("x", [start(Kind::G, 0, "g")]);
    let both = [Deed::Start(Kind::X, Delay::After(0), x), start(Kind::Y, 0, "y")];
    let events = ["{s,cast,a}", "{s,{timeout,x},x}", "{s,{timeout,y},y}", "{s,{timeout,g},g}"];
    assert_trace(run([keep_state("a", both)]), "s", &events);
}

#[test]
fn a_state_change_cancels_the_state_timeout_but_not_generic_ones() {
    let both = [start(Kind::State, 20, "never"), start(Kind::G, 20, "g")];
    let events = ["{s,cast,a}", "{s,cast,go}", "{enter,s,t}", "{t,{timeout,g},g}"];
    assert_trace(run([keep_state("a", both), transition("go", T, [])]), "t", &events);
}

#[test]
fn an_update_of_a_timeout_that_is_not_running_fires_at_once() {
    let run = run([keep_state("a", [Deed::Update(Kind::G, plain("g"))]), plain("late")]);
    assert_trace(run, "s", &["{s,cast,a}", "{s,{timeout,g},g}", "{s,cast,late}"]);
}

#[test]
fn a_zero_timeout_restarted_with_a_longer_time_waits_for_it() {
    let restart = keep_state("ne", [start(Kind::G, 20, "g")]);
    let run =
        run([keep_state("a", [start(Kind::G, 0, "never"), Deed::Insert(restart)]), plain("late")]);
    assert_trace(
        run,
        "s",
        &["{s,cast,a}", "{s,internal,ne}", "{s,cast,late}", "{s,{timeout,g},g}"],
    );
}

#[test]
fn an_expired_timeout_can_still_be_canceled() {
    // Both expire before the machine runs. The first one cancels the second.
    let first = keep_state("x", [Deed::Cancel(Kind::Y)]);
    let both = [Deed::Start(Kind::X, Delay::After(5), first), start(Kind::Y, 5, "never")];
    assert_trace(
        run([keep_state("a", both)]).advance_millis(5),
        "s",
        &["{s,cast,a}", "{s,{timeout,x},x}"],
    );
}

#[test]
fn the_state_enter_call_overrides_only_the_same_timeouts() {
    let enters = entering(T, false, [Deed::Cancel(Kind::G), start(Kind::X, 5, "x")]);
    let actions = [start(Kind::G, 5, "never"), start(Kind::Y, 3, "y")];
    let events = ["{s,cast,c}", "{enter,s,t}", "{t,{timeout,y},y}", "{t,{timeout,x},x}"];
    assert_trace(enters.casts([transition("c", T, actions)]), "t", &events);
}

#[test]
fn a_repeated_state_enter_call_precedes_other_events() {
    let entry = partisan_fuzz::statem::machine::Entry { repeats: 2, stops: false, deeds: vec![] };
    let manners = Manners { enter: [(T, entry)].into(), ..Manners::default() };
    let run = Run::new(manners).casts([transition("c", T, []), again("r")]);
    assert_trace(
        run,
        "t",
        &["{s,cast,c}", "{enter,s,t}", "{enter,s,t}", "{enter,s,t}", "{t,cast,r}"],
    );
}

#[test]
fn the_engine_behaves_like_the_model() {
    let mut rng_state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut data = [0; 1_024];
    for case in 0..tier::pick_with_nightly(3_000_usize, 20_000, 100_000) {
        let input = &mut data[..128 + case % 896];
        for byte in &mut *input {
            rng_state ^= rng_state << 13;
            rng_state ^= rng_state >> 7;
            rng_state ^= rng_state << 17;
            *byte = (rng_state >> 24) as u8;
        }
        partisan_fuzz::statem::statem(input);
    }
}

#[test]
fn a_change_to_an_equal_state_is_no_state_change() {
    let same: State = S;
    assert_trace(
        run([postponed("p"), transition("n", same, [])]),
        "s",
        &["{s,cast,p}", "{s,cast,n}"],
    );
}
