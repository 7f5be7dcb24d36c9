/* The lock-out of replaced nodes from one partition, while other nodes are absent. README.md has the bounds and
 * assumptions. Each NO_... flag removes one safeguard. */

#define VIOLATE(condition, property) if :: condition -> printf(property); assert(false) :: else fi

#ifdef RETURNING_NODE
/* The replaced node has an old copy of a deleted value. Epoch 1 makes NEWCOMER a custodian. */
#define CUSTODIAN 4
#define NEWCOMER 5
#define BIT(n) (1 << (n))
#define HAS(set, n) ((set) >> (n) & 1)
/* Nodes 0 to 2 are the acceptors of epoch 0. Epoch 1 keeps them, or has nodes 1 to 3. */
#define IS_MAJORITY(set, e) (HAS(set, e) + HAS(set, e + 1) + HAS(set, e + 2) >= 2)

/* Sets of nodes. `informed` have stored the lock-out. */
byte informed, sealed, holders;
bit epoch, first_acceptor;
bool is_refreshed, is_removed;

inline pick_majority(set, e) {
    if
    :: set = 3 << e
    :: set = 5 << e
    :: set = 6 << e
    fi
}

active proctype Leader() {
    byte n, present;
    for (n : 0 .. NEWCOMER) {
        if
        :: d_step {
               informed = informed | BIT(n);
               present = present | (!HAS(sealed, n) || NO_SEAL) << n
           }
        :: skip
        fi
    }
    HAS(present, CUSTODIAN) || NO_PRESENT_CUSTODIAN;
    IS_MAJORITY(present, 0) || NO_PRESENT_ACCEPTORS;
    (holders & present) == 0;
    epoch == 0 || NO_LATEST_LAYOUT;
    is_removed = true
}

active proctype Proposer() {
    byte asked;
    bool is_informed;
    if
    :: epoch = 1
    :: atomic { pick_majority(asked, 0); sealed = asked }
       atomic { pick_majority(asked, 0); asked == sealed || NO_SAME_ACCEPTORS }
       d_step { is_informed = (informed & asked) != 0 && !NO_HANDOVER }
       atomic { pick_majority(asked, 1); informed = informed | is_informed * asked; asked = 0; is_informed = false }
       d_step { epoch = 1; first_acceptor = 1 }
    fi
}

active proctype Newcomer() {
    byte asked;
    epoch == 1 || NO_REFRESH_PER_EPOCH;
    atomic { pick_majority(asked, first_acceptor); informed = informed | ((informed & asked) != 0) << NEWCOMER; asked = 0 }
    is_refreshed = true
}

active proctype Replaced() {
    if
    :: d_step { !HAS(informed, CUSTODIAN) || NO_REJECTION -> holders = BIT(CUSTODIAN) }
    :: d_step { epoch == 1 && (is_refreshed || NO_REFRESH) && !HAS(informed, NEWCOMER) -> holders = BIT(NEWCOMER) }
    fi;
    VIOLATE(is_removed, "violated: no resurrection\n")
}

#else
/* An acknowledged write is on nodes 0 and 1 of three custodians. Each may fail, be replaced, and return. */
bool is_down[3], is_replaced[3], is_checked[3], is_locked_out[3];
bool is_moving;
/* Whether a node with the write has responded, with the partition stable, since the other was replaced. From then on,
 * losing that node is a second failure. */
bool could_repair;

#define IS_EXCUSED(n) (!is_down[n] || is_checked[n] && !NO_EARLY_CHECK || is_replaced[n] && NO_WAIT_FOR_REPLACED)
#define MAY_ADVANCE(n) (is_replaced[n] && is_down[n] && (!is_moving || NO_STABLE_PARTITION) && \
    (IS_EXCUSED((n + 1) % 3) && IS_EXCUSED((n + 2) % 3) || NO_WAIT_FOR_CUSTODIANS))
#define CAN_REPAIR (!is_moving && (is_replaced[0] && !is_down[1] || is_replaced[1] && !is_down[0]))

active [3] proctype Custodian() {
    do
    :: d_step { !is_locked_out[_pid]; is_down[_pid] = !is_down[_pid] }
    :: d_step { is_down[_pid] && !is_replaced[_pid]; is_replaced[_pid] = true; is_moving = true }
    :: is_moving = false
    :: atomic {
           MAY_ADVANCE(_pid);
           could_repair = could_repair || CAN_REPAIR;
           is_checked[_pid] = true;
           if
           :: is_locked_out[_pid] = true
           :: skip /* not overdue yet */
           fi;
           VIOLATE((is_locked_out[0] || is_locked_out[1]) && !could_repair, "violated: no lost write\n")
       }
    :: atomic {
           is_checked[0] && is_replaced[1] && is_down[1] && !is_down[2] && !is_moving;
           VIOLATE(!MAY_ADVANCE(1), "violated: replacements in turn do not deadlock\n")
       }
    od
}
#endif
