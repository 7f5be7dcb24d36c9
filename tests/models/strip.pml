/*
 * Nodes strip a plain value without asking anyone, while either region touches it (dynamo/src/reap/strip.rs).
 * Region A has owners 0 to 2, and region B has owner 3. Copy 4 is a hint, a queued record or a late message.
 * Any merge may be delayed forever, which covers every partition.
 */

#define B 3
#define COPIES 5
#define END 3

/* A copy is twice its expiry, plus one if it is stripped. COVERED has the dot in its context, but no version. */
#define COVERED 99
#define EXPIRY(c) ((c) / 2)
#define IS_FULL(c) ((c) % 2 == 0)
#define RANK(c) (NO_LATER_EXPIRY_WINS && !IS_FULL(c) -> (c) + 50 : (c))
#define MERGE(c, d) (RANK(c) > RANK(d) -> (c) : (d))
#define LASTS(c, until) (IS_FULL(c) && EXPIRY(c) >= (until))

byte copy[COPIES] = 2;
byte now;
/* By region: the latest expiry that a touch has acknowledged. */
byte promised[2];

inline any(x) { if :: x = 0 :: x = 1 :: x = 2 :: x = 3 :: x = 4 fi }

inline store(at) {
    if
    :: NO_VALUE_IN_TOUCH && !IS_FULL(copy[at]) -> copy[at] = MERGE(copy[at], record + 1)
    :: else -> copy[at] = MERGE(copy[at], record)
    fi
}

/* Reads a majority, and writes to one. The value may expire and be stripped between any two steps. */
proctype touch(byte region, one, other, last) {
    byte record;
    do
    :: record = copy[one];
       atomic {
           record = MERGE(record, copy[other]);
           LASTS(record, now + 1) && EXPIRY(record) < END;
           if :: record = record + 2 :: record = 2 * END fi
       }
       d_step { store(one) }
       d_step {
           if :: !NO_MAJORITY -> store(last) :: else fi;
           promised[region] = EXPIRY(record);
           record = 0
       }
    od
}

/* Reads in the region find the value, and so does every node that merges their result. */
inline check(region, x, y) {
    merged = MERGE(copy[x], copy[y]);
    if
    :: now >= promised[region]
    :: LASTS(merged, promised[region]) && LASTS(MERGE(merged, copy[i]), promised[region])
    :: else -> printf("violated: a touch survives\n"); assert(false)
    fi;
    merged = 0
}

init {
    byte i, j, merged;
    atomic { if :: run touch(0, 0, 1, 1) :: run touch(0, 0, 1, 2) fi; run touch(1, B, B, B) }
    do
    :: d_step { now < END -> now++ }
    :: atomic { any(i); any(j); copy[i] = MERGE(copy[i], copy[j]); i = 0; j = 0 }
    :: atomic {
           any(i);
           if
           :: IS_FULL(copy[i]) && EXPIRY(copy[i]) <= now + NO_AGREED_CLOCK ->
              copy[i] = (NO_KEPT_VERSION -> COVERED : copy[i] + 1)
           :: else
           fi;
           i = 0
       }
    :: atomic {
           any(i);
           check(0, 0, 1); check(0, 0, 2); check(0, 1, 2);
           check(1, B, B);
           i = 0
       }
    od
}
