/* One strong key while the primary region changes. README.md has the bounds and assumptions.
 *
 * A value is the set of the writes that led to it, one bit each. A message that is lost, a refused vote and a failed
 * operation all appear as a step that is never taken. Each NO_... flag removes one safeguard. */

#ifdef TAKEOVER
#define REGIONS 3
#else
#define REGIONS 2
#endif
#define A 0
#define B 1
#define C 2
#define NOBODY 3

/* Operations 1 and 2 run. Operation 3 is a write that may precede the run, and 0 stands for an absent record. */
#define EARLIER 3
#define BIT(i) (1 << (i))

/* A ring's epoch is 1 or LATE_EPOCH, which is far enough ahead to overtake a base that ignores it. */
#define LATE_EPOCH 4
#define LOST_EPOCHS (LATE_EPOCH - 1)
/* Operations begin in any order, so ballots within an epoch are unrelated to time. The gaps are for leads. */
#define BALLOT(epoch, proposer) (12 * (epoch) + 4 * (proposer))

#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define CONTAINS(a, b) (((a) & (b)) == (b))
#define HIGHER(i, j) (op[i].ballot > op[j].ballot -> (i) : (j))

mtype = { reading, preparing, accepting, decided, answered };

typedef Owner {
    byte promised;
    unsigned term : 3;
    unsigned epoch : 3 = 1;
    unsigned record : 2;   /* the operation whose proposal it stores */
    unsigned counted : 3;  /* who has counted its reply: the pass (bit 0), or an operation in its current phase */
    bit is_accepted        /* by a vote, rather than copied */
}

typedef Operation {
    mtype phase;
    byte ballot;
    unsigned term : 3;
    unsigned epoch : 3;
    unsigned value : 4;
    unsigned required : 4; /* what clients had been told when it began */
    unsigned found : 2;    /* the highest record among the replies */
    bit has_reply;
    bit has_lead;
    bit is_stored;
    bit is_deposed         /* it began under a primary that had been replaced already */
}

Owner owner[3 * REGIONS];
Operation op[4];

/* The list of regions, by term. */
byte term, decider[5] = NOBODY, base[5];
byte primary_since, stopped = NOBODY;

byte pass_source = NOBODY, pass_replies, pass_record, pass_epoch, omitted;

/* The writes that were acknowledged or read. */
byte visible;

hidden int at, spare, result;

#define REGION (_pid / 3)
#define ME owner[_pid]
#define HOLDS(o, i) (op[owner[o].record].ballot >= op[i].ballot)
#define IS_ASKED(i) (decider[op[i].term] == REGION && REGION != stopped && !(ME.counted & BIT(i)))
/* A fast read needs votes under the current base. Older ones may have been cast after a pass, and then another region's
 * undecided proposal outranks them without building on them. */
#define IS_EVIDENCE(o, t) (owner[o].record == 0 || NO_READ_EVIDENCE || owner[o].is_accepted && \
    (op[owner[o].record].ballot >= BALLOT(base[t], 0) || NO_BASE_ON_READ))
#define IS_CURRENT(i) (ME.term <= op[i].term)

/* The owners of a region are interchangeable, so sorting them merges symmetric states. */
#define RANK(o) (owner[o].promised << 12 | owner[o].term << 9 | owner[o].epoch << 6 | owner[o].record << 4 \
    | owner[o].counted << 1 | owner[o].is_accepted)
#define SWAP(o, field) spare = owner[o].field; owner[o].field = owner[o + 1].field; owner[o + 1].field = spare

inline order(o) {
    if
    :: RANK(o) > RANK(o + 1) ->
        SWAP(o, promised); SWAP(o, term); SWAP(o, epoch); SWAP(o, record); SWAP(o, counted); SWAP(o, is_accepted)
    :: else
    fi
}

inline sort(region) {
    order(3 * region); order(3 * region + 1); order(3 * region)
}

inline forget_replies(i) {
    for (at : 0 .. 2) { owner[3 * REGION + at].counted = owner[3 * REGION + at].counted & ~BIT(i) }
    op[i].has_reply = false; op[i].found = 0
}

inline reply(i, shown) {
    result = shown;
    if
    :: op[i].is_deposed -> printf("violated: one decider\n"); assert(false)
    :: else
    fi;
    if
    :: !CONTAINS(result, op[i].required) -> printf("violated: no stale read\n"); assert(false)
    :: else
    fi;
    if
    :: !CONTAINS(result, visible) && !CONTAINS(visible, result) -> printf("violated: one history\n"); assert(false)
    :: else
    fi;
    visible = visible | result; op[i].required = 0;
    forget_replies(i)
}

inline count(i) {
    op[i].has_reply = true; ME.counted = ME.counted | BIT(i)
}

/* Owners that disagree lead to a round, which a write covers. */
inline read(i) {
    op[i].phase == reading && IS_ASKED(i) && (IS_CURRENT(i) || NO_TERM_ON_READ) &&
        IS_EVIDENCE(_pid, op[i].term) && (!op[i].has_reply || op[i].found == ME.record);
    if
    :: op[i].has_reply -> reply(i, op[ME.record].value); op[i].phase = answered; op[i].term = 0
    :: else -> count(i); op[i].found = ME.record
    fi
}

/* Stream, sync and repair can bring any stored proposal, decided or not, to any owner at any time. Such a copy can only
 * make votes and fast reads fail, or show in a promise. So it is enough to let it show in the last promise. */
inline promise(i) {
    d_step {
        op[i].phase == preparing && IS_ASKED(i) && (IS_CURRENT(i) || NO_TERM_ON_PROMISE) &&
            op[i].ballot > ME.promised && !HOLDS(_pid, i);
        ME.promised = op[i].ballot; ME.epoch = MAX(ME.epoch, op[i].epoch); op[i].found = HIGHER(ME.record, op[i].found)
    }
    if
    :: op[i].has_reply ->
        if
        :: op[3 - i].is_stored && op[3 - i].ballot < op[i].ballot -> op[i].found = HIGHER(3 - i, op[i].found)
        :: skip
        fi;
        d_step { op[i].value = op[op[i].found].value | BIT(i); op[i].phase = accepting; forget_replies(i) }
    :: else -> count(i)
    fi
}

/* An owner votes whatever its term, even after the operation has ended. */
inline vote(i) {
    (op[i].phase == accepting || op[i].phase == decided) && IS_ASKED(i) &&
        op[i].ballot >= ME.promised && op[i].ballot >= op[ME.record].ballot && !(ME.record == i && ME.is_accepted);
    ME.record = i; ME.is_accepted = true; ME.promised = op[i].ballot + 1; ME.epoch = MAX(ME.epoch, op[i].epoch);
    op[i].is_stored = true;
    if
    /* A term that is read before the commit misses a concurrent pass. */
    :: op[i].phase == accepting && (IS_CURRENT(i) || NO_TERM_ON_VOTE || NO_TERM_AFTER_COMMIT && ME.counted & BIT(0)) ->
        if
        :: op[i].has_reply -> reply(i, op[i].value); op[i].phase = decided; op[i].has_lead = true
        :: else -> count(i)
        fi
    :: else
    fi
}

inline answer_pass() {
    pass_source == REGION && !(ME.counted & BIT(0));
    ME.term = term; ME.counted = ME.counted | BIT(0);
    pass_record = HIGHER(ME.record, pass_record); pass_epoch = MAX(pass_epoch, ME.epoch); pass_replies++;
    if
    :: pass_replies == 2 - NO_SOURCE_MAJORITY -> pass_source = NOBODY
    :: else
    fi
}

active [3 * REGIONS] proctype Replica() {
    do
    :: atomic {
        if
        :: d_step { read(1) } :: promise(1) :: d_step { vote(1) }
        :: d_step { read(2) } :: promise(2) :: d_step { vote(2) }
        :: d_step { answer_pass() }
        /* A restart, or a move of the partition to a node that lacks the list. */
        :: NO_DURABLE_TERM && ME.term > 0 -> ME.term = 0
        fi;
        d_step { sort(REGION) }
    }
    od
}

#define SELF (_pid - 3 * REGIONS + 1)
#define MINE op[SELF]
#define MAY_BEGIN(t) (decider[t] != NOBODY && decider[t] != stopped)

inline take_lead(i) {
    op[i].has_lead && (op[i].term == MINE.term || NO_LEAD_RESET && decider[op[i].term] == decider[MINE.term]);
    op[i].has_lead = false; MINE.phase = accepting;
    MINE.ballot = op[i].ballot + 1; MINE.epoch = op[i].epoch; MINE.value = op[i].value | BIT(SELF)
}

/* A coordinator acts on any list that was ever decided. Odd terms are handovers. */
active [2] proctype Coordinator() {
    atomic {
        if
        :: MAY_BEGIN(0) -> MINE.term = 0
        :: MAY_BEGIN(2) -> MINE.term = 2
        :: MAY_BEGIN(4) -> MINE.term = 4
        fi;
        MINE.required = visible; MINE.is_deposed = MINE.term < primary_since;
        if
        :: MINE.phase = reading
        :: take_lead(EARLIER)
        :: take_lead(3 - SELF)
        :: if
           :: MINE.epoch = 1
           :: MINE.term == 0 -> MINE.epoch = LATE_EPOCH
           fi;
           MINE.ballot = BALLOT(base[MINE.term] + MINE.epoch, SELF); MINE.phase = preparing
        fi
    }
}

#define SHOWS(o, i) (owner[3 * decider[term] + o].record == i && IS_EVIDENCE(3 * decider[term] + o, term))

inline read_at_once(i) {
    decider[term] != NOBODY && SHOWS(0, i) + SHOWS(1, i) + SHOWS(2, i) >= 2;
    visible = visible | op[i].value
}

/* Any number of further fast reads, each in one step. They can reveal writes that were never acknowledged. */
active proctype Reader() {
    do
    :: d_step { read_at_once(1) }
    :: d_step { read_at_once(2) }
    od
}

/* Every majority of the deciding region must yield every visible write to the next round, whatever it imports first. */
#define IS_BELOW(o, i) (op[owner[3 * decider[term] + o].record].ballot <= op[i].ballot)
#define LOSES(i) ((i == 0 || op[i].is_stored) && !CONTAINS(op[i].value, visible) && \
    IS_BELOW(0, i) + IS_BELOW(1, i) + IS_BELOW(2, i) >= 2)

active proctype Observer() {
    atomic {
        decider[term] != NOBODY && (LOSES(0) || LOSES(1) || LOSES(2) || LOSES(EARLIER));
        printf("violated: no lost write\n"); assert(false)
    }
}

inline next_term(region, epochs) {
    term++; decider[term] = region; base[term] = base[term - 1] + (NO_BALLOT_BASE -> 0 : epochs)
}

inline forget_pass() {
    for (at : 0 .. 3 * REGIONS - 1) { owner[at].counted = owner[at].counted & ~BIT(0) }
    pass_source = NOBODY; pass_replies = 0; pass_record = 0; pass_epoch = 0
}

inline begin_handover(source) {
    d_step { next_term(NOBODY, 0); pass_source = (pass_replies < 2 -> source : NOBODY) }
}

inline import_to_majority(region) {
    if
    :: omitted = 0
    :: omitted = 1
    :: omitted = 2
    fi;
    d_step {
        for (at : 3 * region .. 3 * region + 2 - NO_SINK_MAJORITY) {
            if
            :: at % 3 != omitted && !HOLDS(at, pass_record) -> owner[at].record = pass_record; owner[at].is_accepted = false
            :: else
            fi
        }
        omitted = 0; sort(region)
    }
}

inline finish_handover(sink) {
    atomic {
        pass_source == NOBODY;
        import_to_majority(sink);
        d_step { next_term(sink, pass_epoch + 1); primary_since = term; forget_pass() }
    }
}

active proctype Leader() {
    atomic {
        decider[0] = A;
        if
        :: skip
        :: op[EARLIER].ballot = BALLOT(1, 0); op[EARLIER].epoch = 1; op[EARLIER].value = BIT(EARLIER);
           op[EARLIER].is_stored = true; op[EARLIER].has_lead = true; visible = BIT(EARLIER);
           d_step {
               for (at : 0 .. 3 * REGIONS - 1) {
                   owner[at].record = EARLIER; owner[at].is_accepted = at < 3;
                   owner[at].promised = (at < 3 -> BALLOT(1, 0) + 1 : 0)
               }
               skip
           }
        fi
    }
#if defined(THERE_AND_BACK)
    begin_handover(A); finish_handover(B);
    begin_handover(B); finish_handover(A)
#elif defined(CANCELLED)
    begin_handover(A);
    d_step {
        next_term(A, 0);
        if
        :: NO_PASS_PER_TERM -> pass_source = NOBODY
        :: else -> forget_pass()
        fi
    }
    begin_handover(A); finish_handover(B)
#elif defined(TAKEOVER)
    /* Replication is asynchronous: a write outlives its region only if a majority of another one has it. */
    atomic {
        select (pass_record : 0 .. 3);
        pass_record = (op[pass_record].is_stored -> pass_record : 0);
        if
        :: import_to_majority(B)
        :: import_to_majority(C)
        fi;
        visible = visible & (op[pass_record].value | BIT(EARLIER)); pass_record = 0;
        stopped = (NO_STOPPED_PRIMARY -> NOBODY : A);
        next_term(NOBODY, (NO_LOST_EPOCHS -> 0 : 1 + LOST_EPOCHS));
        pass_source = (NO_RECOVERY_PASS -> NOBODY : C)
    }
    finish_handover(B)
#endif
}
