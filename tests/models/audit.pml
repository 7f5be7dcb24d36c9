/* An audit across three regions, from the moment at which every owner has confirmed a tombstone. README.md has the
 * bounds and assumptions.
 *
 * A deleted value returns through one chain of copies, so the model follows a single old copy. Other copies could only
 * delay the audit or add notes. A sender may give up on a call that still arrives. Each NO_... flag removes one safeguard. */

#define NODES 6
#define REGION(n) ((n) / 2)
#define PRIMARY 0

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

#define HOLDS(p) (node == _pid && place == p)
#define PEER_IS_READY (steps[_pid ^ 1] >= steps[_pid])
#define IS_DONE(r) (steps[2 * r] == 3 * rounds[r] && steps[2 * r + 1] == 3 * rounds[r])
#define IS_IN_FLIGHT (HOLDS(transfer) && !NO_TRANSFER_GUARD || HOLDS(gateway) && !NO_GATEWAY_GUARD)
#define HAS_WAITED (node != _pid || !is_awaited)

inline wait_for(work) {
    is_awaited = is_awaited || work
}

active [NODES] proctype Participant() {
    do
    :: d_step {
           steps[_pid] < 3 * rounds[REGION(_pid)];
           is_noting[_pid] = true; is_noted = is_noted || HOLDS(hint) && !NO_HINT_LISTING; steps[_pid]++
       }
       d_step { PEER_IS_READY; wait_for(HOLDS(operation) && !NO_OPERATION_DRAIN) }
       d_step {
           HAS_WAITED && (!HOLDS(queue) || NO_QUEUE_DRAIN);
           token[_pid]++; wait_for(IS_IN_FLIGHT)
       }
       d_step { HAS_WAITED; wait_for(IS_IN_FLIGHT && !NO_SECOND_WAIT) }
       d_step { HAS_WAITED; mark[_pid]++; steps[_pid]++ }
       d_step { PEER_IS_READY; fence[_pid] = mark[_pid]; is_noting[_pid] = false; steps[_pid]++ }
    od
}

inline move(to) {
    place = to; is_awaited = false; stamp = 0
}

inline call_peer(kind) {
    move(kind); stamp = mark[node];
    if
    :: node = node ^ 1
    :: skip
    fi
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
    stamp = token[node]
}

#define PASSES_FENCE (stamp >= fence[node] || NO_FENCE)

active proctype Copy() {
    /* Every other place can be reached from these before the audit takes a step. */
    atomic {
        select (node : 0 .. 5);
        if
        :: place = operation
        :: place = departed
        fi
    }
    do
    :: atomic { place == hint -> move(operation) }
    :: atomic { place == operation -> call_peer(peer_call) }
    :: atomic { place == operation -> move(queue) }
    :: atomic { place == operation || place == queue -> move(transfer) }
    /* A failed batch is queued again, unless a drain has passed the queue. */
    :: atomic { place == transfer && (!is_awaited || NO_DISCARD) -> move(queue) }
    :: atomic { place == transfer -> call_region() }
    /* A node that pulls is its own gateway. */
    :: atomic { place == transfer -> move(gateway) }
    :: atomic { place == departed && NO_DEPARTED_CHECK -> call_region() }
    :: atomic { place == region_call && (stamp == token[node] || NO_TOKEN) -> move(gateway) }
    :: atomic { place == gateway -> call_peer(import_call) }
    :: atomic { place == gateway && NO_SINGLE_HOP -> move(queue) }
    :: atomic {
           place == peer_call && PASSES_FENCE;
           move(hint); is_noted = is_noted || is_noting[node] && !NO_HINT_NOTES
       }
    :: atomic {
           (place == peer_call || place == import_call) && PASSES_FENCE && is_removed;
           printf("violated: no resurrection\n"); assert(false)
       }
    od
}

inline barrier(is_skipped) {
    d_step { rounds[1] = rounds[1] + !is_skipped; rounds[2] = rounds[1] }
    IS_DONE(1) && IS_DONE(2)
}

active proctype Leader() {
    place != 0;
    barrier(NO_FIRST_BARRIER);
    rounds[PRIMARY]++;
    IS_DONE(PRIMARY);
    barrier(NO_SECOND_BARRIER);
    is_removed = !is_noted
}
