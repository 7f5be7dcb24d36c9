/* An audit across three regions, from the moment at which every owner has confirmed a tombstone. README.md has the
 * bounds and assumptions.
 *
 * A deleted value returns through one chain of copies, so the model follows a single old copy. Other copies could only
 * delay the audit or add notes. A sender may give up on a call that still arrives. Each NO_... flag removes one safeguard. */

#define NODES 6
#define REGION(n) ((n) / 2)
#define PRIMARY 0

/* With ABSENT_NODES, the second node of each region is no custodian of the key, and takes no step of the audit. */
#ifdef ABSENT_NODES
#define IS_ABSENT(n) ((n) % 2)
#else
#define IS_ABSENT(n) false
#endif

mtype = {
    hint,
    operation,   /* a coordinator, a repair or a hint delivery */
    queue,
    transfer,    /* a batch of the stream, a sync, or a write at each_quorum */
    region_call, /* on its way to a gateway */
    gateway,
    peer_call,   /* on its way to an owner or a fallback */
    import_call, /* on its way from a gateway to an owner */
    departed     /* on a node that its ring has removed, and that no audit asks */
};

/* Where the copy is. A call is at its receiver, and carries a token or its sender's mark. */
mtype place;
byte node, stamp;
/* Whether the node's drain waits for the work that holds the copy. */
bool is_awaited;

byte token[NODES], mark[NODES];
/* The nodes of a ring drain equally often, so one number stands for the lowest mark of each. */
byte fence[NODES];
bool is_noting[NODES], is_noted, is_removed;

/* How many rounds of begin, drain and fence each region was asked for, and how many steps each node has completed. */
byte rounds[3], steps[NODES];

/* Import fences: the highest that a majority of each region's acceptors has, and each node's own. */
byte reserved[3], import_fence[NODES];
/* Whether a region has a later layout than the audit, in which its absent node owns the key. */
bool has_moved[3];
/* What the gateway knew when it issued the token of the copy's import, or began to pull it. */
byte pinned_fence;
bool pinned_move;

#define HOLDS(p) (node == _pid && place == p)
#define PEER_IS_READY (IS_ABSENT(_pid ^ 1) || steps[_pid ^ 1] >= steps[_pid])
#define IS_DONE(r) (steps[2 * r] == 3 * rounds[r] && (IS_ABSENT(1) || steps[2 * r + 1] == 3 * rounds[r]))
#define IS_IN_FLIGHT (HOLDS(transfer) && !NO_TRANSFER_GUARD || HOLDS(gateway) && !NO_GATEWAY_GUARD)
#define HAS_WAITED (node != _pid || !is_awaited)

inline wait_for(work) {
    is_awaited = is_awaited || work
}

active [NODES] proctype Participant() {
    do
    :: d_step {
           !IS_ABSENT(_pid) && steps[_pid] < 3 * rounds[REGION(_pid)];
           is_noting[_pid] = true; is_noted = is_noted || HOLDS(hint) && !NO_HINT_LISTING; steps[_pid]++
       }
       d_step { PEER_IS_READY; wait_for(HOLDS(operation) && !NO_OPERATION_DRAIN) }
       d_step {
           HAS_WAITED && (!HOLDS(queue) || NO_QUEUE_DRAIN);
           import_fence[_pid] = reserved[REGION(_pid)];
           token[_pid]++; wait_for(IS_IN_FLIGHT)
       }
       d_step { HAS_WAITED; wait_for(IS_IN_FLIGHT && !NO_SECOND_WAIT) }
       d_step { HAS_WAITED; mark[_pid]++; steps[_pid]++ }
       d_step { PEER_IS_READY; fence[_pid] = mark[_pid]; is_noting[_pid] = false; steps[_pid]++ }
#ifdef ABSENT_NODES
    /* It learns a fence from a refusal or from gossip. An unreserved one is left over from a leader that failed. */
    :: d_step { IS_ABSENT(_pid); import_fence[_pid] = reserved[REGION(_pid)] + NO_RESERVATION }
    :: d_step { IS_ABSENT(_pid); has_moved[REGION(_pid)] = true }
    /* A restart between audits. */
    :: d_step { NO_STORED_FENCE; import_fence[_pid] = 0 }
#endif
    od
}

inline pin() {
    pinned_fence = import_fence[node]; pinned_move = has_moved[REGION(node)]
}

inline move(to) {
    place = to; is_awaited = false; stamp = 0
}

/* The fence of marks does not apply to an absent sender. */
#define UNFENCED 255

inline call_peer(kind) {
    move(kind); stamp = (IS_ABSENT(node) -> UNFENCED : mark[node]);
    if
    :: node = node ^ 1
    :: skip
    fi;
    !IS_ABSENT(node) || kind == import_call && pinned_move
}

/* A sender that is refused learns the current token and tries again. */
inline call_region() {
    move(region_call);
    if
    :: node = (node + 2) % NODES
    :: node = (node + 4) % NODES
    fi;
    if
    :: node = node ^ 1
    :: skip
    fi;
    stamp = token[node]; pin()
}

#define PASSES_FENCE (stamp >= fence[node] || NO_FENCE)
#define PASSES_IMPORT_FENCE (pinned_fence >= import_fence[node] || NO_IMPORT_FENCE)

active proctype Copy() {
    /* Every other place can be reached from these before the audit takes a step. */
    atomic {
        select (node : 0 .. 5);
        if
        :: !IS_ABSENT(node) -> place = operation
        /* Any other node takes its only token before it fetches. */
        :: IS_ABSENT(node) -> place = transfer; pin()
        :: IS_ABSENT(node) -> call_region()
        :: place = departed
        fi
    }
    do
    :: atomic { place == hint -> move(operation) }
    :: atomic { place == operation -> call_peer(peer_call) }
    :: atomic { place == operation -> move(queue) }
    :: atomic { place == operation || place == queue -> move(transfer) }
    /* A failed batch is queued again, unless a drain has passed the queue. */
    :: atomic { place == transfer && !IS_ABSENT(node) && (!is_awaited || NO_DISCARD) -> move(queue) }
    :: atomic { place == transfer && (!IS_ABSENT(node) || NO_PINNED_PUSH) -> call_region() }
    /* A node that pulls is its own gateway. */
    :: atomic { place == transfer && (!IS_ABSENT(node) || NO_PINNED_PULL) -> move(gateway); pin() }
    :: atomic { place == transfer && IS_ABSENT(node) -> move(gateway) }
    :: atomic { place == region_call && NO_FENCE_IN_TOKEN -> pinned_fence = import_fence[node] }
    :: atomic { place == gateway && NO_PINNED_FENCE -> pinned_fence = import_fence[node] }
    :: atomic { place == gateway && NO_PINNED_LAYOUT -> pinned_move = has_moved[REGION(node)] }
    :: atomic { place == departed && NO_DEPARTED_CHECK -> call_region() }
    :: atomic { place == region_call && (stamp == token[node] || NO_TOKEN) -> move(gateway) }
    :: atomic { place == gateway -> call_peer(import_call) }
    :: atomic { place == gateway && NO_SINGLE_HOP -> move(queue) }
    :: atomic {
           place == peer_call && PASSES_FENCE;
           move(hint); is_noted = is_noted || is_noting[node] && !NO_HINT_NOTES
       }
    :: atomic {
           (place == peer_call || place == import_call && PASSES_IMPORT_FENCE) && PASSES_FENCE && is_removed;
           printf("violated: no resurrection\n"); assert(false)
       }
    od
}

inline start_round(r) {
    rounds[r]++; reserved[r] = reserved[r] + IS_ABSENT(1)
}

#define HAS_ENDED(r) (IS_DONE(r) && (!has_moved[r] || NO_LAYOUT_CHECK))

inline barrier(is_skipped) {
    if
    :: d_step { !is_skipped; start_round(1); start_round(2) }
    :: else
    fi;
    HAS_ENDED(1) && HAS_ENDED(2)
}

active proctype Leader() {
    place != 0;
    barrier(NO_FIRST_BARRIER);
    d_step { start_round(PRIMARY) }
    HAS_ENDED(PRIMARY);
    barrier(NO_SECOND_BARRIER);
    is_removed = !is_noted
}
