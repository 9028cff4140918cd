"""scripts.py statem|server|supervisor COUNT SEED: prints random scripts.

`tests/tests/it/otp` explains them. They have no ties between timers and no races between senders,
so each has one right trace.
"""
import random
import re
import sys

kind = sys.argv[1]
count = int(sys.argv[2])
rng = random.Random(kind + sys.argv[3])
HABITS = "quick quick slow hang kill plain panic"


def pick(text):
    return rng.choice(text.split())


def some(make, minimum, maximum, separator=" "):
    return separator.join(make() for _ in range(rng.randint(minimum, maximum)))


def action():
    timer = pick("E S A B")
    return pick(f"p p p q i i c y y m t{timer}0 t{timer}0 t{timer}1 t{timer}1 t{timer}2 a{timer}1 u{timer} d{timer}")


def row():
    end = rng.random() < 0.02 and pick("x !")
    if kind == "statem":
        return f"{end or pick('n0 n1 n2 k k r')} {some(action, 0, 4)}".strip()
    return f"{end or pick('k k o o t0 t0 t1 t2')} {some(lambda: pick('y y Y m'), 0, 2)}".strip()


def machine():
    has_system = rng.random() < 0.3

    def step():
        if rng.random() < 0.08:
            return pick("e l l n x")
        if has_system and rng.random() < 0.5:
            return pick("s r r g")
        # A step with a call begins with one. Else it would race with the casts of the machine to itself.
        sends = some(lambda: pick("c C m"), 0, 3)
        return "C" + sends[1:] if "C" in sends else sends

    rows = some(row, 3, 16, ";")
    if kind == "server" and has_system:
        # A system request restarts the timeout. If another timeout had set it, it would tie with a step.
        first, *later = re.split("(?=t[12])", rows, maxsplit=1)
        rows = first + "".join(it[:2] + re.sub("t[12]", "k", it[2:]) for it in later)
    return f"{pick('0 1')} {pick('0 1')}|{rows}|{some(step, 6, 6, ';')}"


def tree():
    strategy, auto = pick("one all all rest rest simple"), pick("never never any all")
    common = pick(HABITS)

    def child(name):
        restart = pick("P P R R T")
        significant = int(auto != "never" and restart != "P" and name < "f" and rng.random() < 0.5)
        starts = pick("o " * 30 + "f i i") + some(lambda: pick("o o o o o f f i !"), 0, 4, "")
        habit = common if strategy == "simple" else pick(HABITS)
        if habit in ("slow", "hang"):  # These are async servers, which have no `ignore`.
            starts = starts.replace("i", "o")
        return f"{name} {restart} {significant} {habit} {starts}"

    names = "a b c d" if strategy == "simple" else "a b c d e"
    first = [] if strategy == "simple" else rng.sample(names.split(), rng.randint(1, 5))
    if "e" in first:
        names += " f g"

    def crash():
        return pick("N S W X X K") + pick(names.replace(" e", ""))

    def step():
        request = pick("t t s" if strategy == "simple" else "t t r r d s s") + pick(names[:9])
        return rng.choice([crash(), crash(), request, request, some(crash, 2, 3)])

    steps = "sa;sb;sc;" * (strategy == "simple") + some(step, 3, 7, ";")
    head = f"{strategy} {pick('0 1 2 3 5 9 9')} {pick('1 6 3600')} {auto} {' '.join(first)}".strip()
    return f"{head}|{';'.join(map(child, 'abcdefg'))}|{steps}"


for _ in range(count):
    print(f"{kind}|{tree() if kind == 'supervisor' else machine()}")
