%% Plays the scripts in a file on OTP, all at once and in real time, and prints each with its trace.
%% `.ci/otp` runs it. `tests/tests/it/otp` explains the scripts, and plays them on Partisan.
-module(oracle).
-compile([export_all, nowarn_export_all]).

main([File]) ->
    logger:set_primary_config(level, none),
    [code:ensure_loaded(M) || M <- [gen_statem, sys, timer, io_lib, io_lib_format, sets, erl_error]],
    {ok, Text} = file:read_file(File),
    Main = self(),
    Runs = [begin timer:sleep(4), {L, spawn_link(fun() -> Main ! {self(), play(binary_to_list(L))} end)} end
            || L <- binary:split(Text, <<"\n">>, [global, trim])],
    Done = [receive {P, Trace} -> [L, $\t, Trace, $\n] end || {L, P} <- Runs],
    io:put_chars(Done),
    halt().

play(Line) ->
    process_flag(trap_exit, true),
    [[[Kind]], [Head], Rows, Steps] =
        [[string:tokens(R, " ") || R <- string:split(P, ";", all)] || P <- string:split(Line, "|", all)],
    put(trace, ets:new(trace, [public, ordered_set])),
    case Kind of "supervisor" -> tree(Head, Rows, Steps); _ -> machine(Kind, Head, Rows, Steps) end.

log(Format, Values) ->
    ets:insert(get(trace), {{log, erlang:unique_integer([monotonic])}, lists:flatten(io_lib:format(Format, Values))}).
drain() -> Lines = [L || [L] <- ets:match(get(trace), {{log, '_'}, '$1'})], ets:match_delete(get(trace), {{log, '_'}, '_'}), Lines.
joined(Lines) -> iolist_to_binary(lists:join(",", Lines)).
clock() -> erlang:monotonic_time(millisecond).
until(Time) -> timer:sleep(max(0, get(zero) + Time - clock())).
describe({panic, _}) -> panic;
describe({shutdown, _}) -> with;
describe(Reason) -> Reason.
log_exit(P) -> receive {'EXIT', P, R} -> log("exit ~w", [describe(R)]) after 0 -> exit(P, kill) end.

%% State machines and servers.
machine(Kind, [Trap, Enter], Rows, Steps) ->
    put(zero, clock()),
    Keys = [{kind, Kind}, {rows, Rows}, {row, 0}, {callers, []}, {seen, []}, {trap, Trap}, {enter, Enter} | get()],
    {ok, P} = (list_to_atom("gen_" ++ Kind)):start_link(?MODULE, {machine, Keys}, []),
    Calls = [begin until(T * 2000), [{T * 10 + I, perform(D, P, T * 10 + I)} || {I, D} <- lists:enumerate(Step)] end
             || {T, Step} <- lists:enumerate(Steps)],
    until(18000),
    [log("~w=~w", [N, case gen_server:wait_response(Id, 0) of {reply, R} -> R; timeout -> none; {error, {R, _}} -> describe(R) end])
     || {N, {call, Id}} <- lists:append(Calls)],
    log_exit(P),
    joined(drain()).

perform("c", P, N) -> gen_server:cast(P, N);
perform("C", P, N) -> {call, gen_server:send_request(P, N)};
perform("m", P, N) -> P ! N;
perform("s", P, _) -> catch sys:suspend(P);
perform("r", P, _) -> catch sys:resume(P);
perform("g", P, _) -> catch sys:statistics(P, get);
perform("x", P, _) -> catch gen_server:stop(P);
perform("e", P, _) -> exit(P, shutdown);
perform("l", P, _) -> spawn(fun() -> catch link(P), exit(boom) end);
perform("n", P, _) -> spawn(fun() -> exit(P, normal) end).

slot() -> (clock() - get(zero) + 100) div 400.
due(Phase, Digit) -> get(zero) + (slot() div 5 + Digit - $0) * 2000 + Phase * 400.
span(_, $0) -> 0;
span(Phase, Digit) -> due(Phase, Digit) - clock().
timer($E) -> timeout;
timer($S) -> state_timeout;
timer(Name) -> {timeout, Name}.
phase(Name) -> string:chr("ESAB", Name).

row(Format, Values) ->
    log("~w " ++ Format, [slot() | Values]),
    N = put(row, get(row) + 1) + 1,
    [To | Actions] = case N =< length(get(rows)) of true -> lists:nth(N, get(rows)); false -> ["k"] end,
    To == "!" andalso N > 1 andalso error(panic),
    {To, [{N * 100 + I, A} || {I, A} <- lists:enumerate(Actions)]}.

remember(From) ->
    lists:member(From, get(seen)) orelse {put(seen, [From | get(seen)]), put(callers, get(callers) ++ [From])}.

actions(Actions, Barred) -> lists:append([action(A, N) || {N, A} <- Actions, not lists:member(hd(A), Barred)]).
action("p", _) -> [postpone];
action("q", _) -> [{postpone, false}];
action("i", N) -> [{next_event, internal, N}];
action("c", N) -> [{next_event, cast, N}];
action("m", N) -> gen_server:cast(self(), N), [];
action("y", N) -> case get(callers) of [] -> []; [From | Rest] -> put(callers, Rest), [{reply, From, N}] end;
action([$t, T, D], N) -> [{timer(T), span(phase(T), D), N}];
action([$a, T, D], N) -> [{timer(T), due(phase(T), D), N, [{abs, true}]}];
action([$u, T], N) -> [{timer(T), update, N}];
action([$d, T], _) -> [{timer(T), cancel}].

callback_mode() -> [handle_event_function | [state_enter || get(enter) == "1"]].

handle_event(enter, Old, State, _) ->
    {To, Actions} = row("~w enter ~w", [State, Old]),
    transition(case To of [$n, _] -> "k"; _ -> To end, actions(Actions, "pqic"));
handle_event(Type, Content, State, _) ->
    Label = case Type of
        {call, From} -> remember(From), "call";
        timeout -> "E"; state_timeout -> "S"; {timeout, Name} -> [Name];
        _ -> Type
    end,
    {To, Actions} = row("~w ~s ~w", [State, Label, content(Content)]),
    transition(To, actions(Actions, "")).

content({'EXIT', _, Reason}) -> Reason;
content(Other) -> Other.
transition([$n, D], Actions) -> {next_state, D - $0, [], Actions};
transition("k", Actions) -> {keep_state_and_data, Actions};
transition("r", Actions) -> {repeat_state_and_data, Actions};
transition("x", Actions) -> {stop_and_reply, boom, [A || {reply, _, _} = A <- Actions]}.
terminate(Reason, State, _) -> log("~w terminate ~w", [State, describe(Reason)]).

next({To, Actions}) ->
    [gen_server:reply(From, N) || {reply, From, N} <- actions(Actions, "Y")],
    case To of "o" -> {continue, get(row)}; [$t, D] -> span(1, D); "x" -> stop; _ -> infinity end.
serve(Row) -> case next(Row) of stop -> {stop, boom, []}; Next -> {noreply, [], Next} end.

handle_call(N, From, _) ->
    {_, Actions} = Row = row("call ~w", [N]),
    case lists:keyfind("Y", 2, Actions) of
        false -> remember(From), serve(Row);
        {Reply, _} -> case next(Row) of stop -> {stop, boom, Reply, []}; Next -> {reply, Reply, [], Next} end
    end.
handle_cast({stop, Reason}, {Id, _}) -> {stop, Reason, {Id, "quick"}};
handle_cast(N, _) -> serve(row("cast ~w", [N])).
handle_info(N, _) -> serve(row("info ~w", [content(N)])).
handle_continue(N, _) -> serve(row("continue ~w", [N])).

terminate(Reason, []) -> log("terminate ~w", [describe(Reason)]);
terminate(Reason, {Id, Habit}) ->
    log("-~s ~w~s", [Id, describe(Reason), beside()]),
    case Habit of
        "hang" -> timer:sleep(infinity);
        "slow" -> timer:sleep(5), log("=~s", [Id]);
        "panic" -> error(panic);
        _ -> ok
    end.

init({machine, Keys}) ->
    [put(K, V) || {K, V} <- Keys],
    process_flag(trap_exit, get(trap) == "1"),
    {_, Actions} = Row = row("init", []),
    case get(kind) of
        "statem" -> {ok, 0, [], actions(Actions, "pq")};
        "server" -> {ok, [], case next(Row) of stop -> infinity; Next -> Next end}
    end;
init({tree, Flags, Children}) -> {ok, {Flags, Children}};
init({child, Keys, Habit, Id}) ->
    [put(K, V) || {K, V} <- Keys],
    process_flag(trap_exit, Habit /= "plain"),
    N = ets:update_counter(get(trace), {starts, Id}, 1, {x, 0}),
    Result = lists:nth(min(N, 6), lists:last(row_of(Id)) ++ "oooooo"),
    log("+~s ~c~s", [Id, Result, beside()]),
    case Result of
        $o -> ets:insert(get(trace), {{pid, Id}, self()}), {ok, {Id, Habit}};
        $f -> {stop, boom};
        $! -> error(panic);
        $i -> ignore
    end.

%% Supervisors.
row_of([Letter]) -> lists:nth(Letter - $a + 1, get(rows)).
living() -> [{Id, P} || [Id, P] <- ets:match(get(trace), {{pid, '$1'}, '$2'}), is_process_alive(P)].
beside() -> [[" ", [Id || {Id, _} <- living()]] || not get(simple)].
start(Keys, Habit, Id) -> gen_server:start_link(?MODULE, {child, Keys, Habit, Id}, []).

spec(Id) ->
    [_, Restart, Significant, Habit, _] = row_of(Id),
    Base = #{id => Id, significant => Significant == "1",
             restart => maps:get(Restart, #{"P" => permanent, "R" => transient, "T" => temporary})},
    case Id of
        "e" -> Inner = {tree, #{strategy => rest_for_one, period => 3600}, [spec("f"), spec("g")]},
               Base#{type => supervisor, start => {supervisor, start_link, [?MODULE, Inner]}};
        _ -> Base#{start => {?MODULE, start, [get(), Habit | [Id || not get(simple)]]},
                   shutdown => maps:get(Habit, #{"kill" => brutal_kill, "hang" => 30, "slow" => infinity}, 5000)}
    end.

tree([Strategy, Most, Period, Auto | First], Rows, Steps) ->
    put(rows, Rows), put(simple, Strategy == "simple"), put(zero, clock()),
    Flags = #{intensity => list_to_integer(Most), period => list_to_integer(Period),
              strategy => maps:get(Strategy, #{"one" => one_for_one, "all" => one_for_all, "rest" => rest_for_one}, simple_one_for_one),
              auto_shutdown => maps:get(Auto, #{"any" => any_significant, "all" => all_significant}, never)},
    case supervisor:start_link(?MODULE, {tree, Flags, [spec(Id) || Id <- First ++ ["a" || get(simple)]]}) of
        {ok, P} -> joined(steps(P, Steps ++ [["stop"]], 1));
        {error, _} -> joined(drain() ++ ["no start"])
    end.

steps(P, Steps, N) ->
    until(N * 2500),
    Lines = case get(simple) of true -> lists:sort(drain()); false -> drain() end,
    receive {'EXIT', P, R} -> Lines ++ [io_lib:format("exit ~w ~s", [describe(R), [Id || {Id, _} <- living()]])]
    after 0 ->
        Listed = lists:reverse([[Id, ["?" || not is_pid(C)]] || not get(simple), {Id, C, _, _} <- supervisor:which_children(P)]),
        Now = io_lib:format("[~s ~w ~w ~w ~w] ~s", [Listed] ++ [C || {_, C} <- supervisor:count_children(P)] ++ [lists:join(" ", hd(Steps))]),
        step(P, hd(Steps)),
        Lines ++ [Now | steps(P, tl(Steps), N + 1)]
    end.

step(P, ["stop"]) -> exit(P, shutdown);
step(P, [[What | Id]]) ->
    case {What, get(simple), proplists:get_value(Id, living())} of
        {$s, false, _} -> answer(supervisor:start_child(P, spec(Id)));
        {$t, false, _} -> answer(supervisor:terminate_child(P, Id));
        {$r, false, _} -> answer(supervisor:restart_child(P, Id));
        {$d, false, _} -> answer(supervisor:delete_child(P, Id));
        {$s, true, undefined} -> answer(supervisor:start_child(P, [Id]));
        {_, _, C} when C == undefined; What == $s -> ok;
        {$t, _, C} -> answer(supervisor:terminate_child(P, C));
        {$K, _, C} -> exit(C, kill);
        {_, _, C} -> gen_server:cast(C, {stop, maps:get(What, #{$N => normal, $S => shutdown, $W => {shutdown, x}}, boom)})
    end;
step(P, Several) -> sys:suspend(P), [begin step(P, [One]), timer:sleep(100) end || One <- Several], sys:resume(P).

answer({ok, undefined}) -> log("ignored", []);
answer({error, {already_started, _}}) -> log("alreadystarted", []);
answer({error, E}) when is_atom(E), E /= boom -> log("~s", [atom_to_list(E) -- "_"]);
answer({error, _}) -> log("failed", []);
answer(_) -> log("ok", []).
