package registrar

import (
	"bytes"
	"cmp"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
)

// wish is what should be stored for one instance.
type wish struct {
	instance discovery.Instance
	health   *discovery.Health // nil: it has no checks
	// pending: nothing can be said of it yet, for its address isn't known, or it was registered before a crash and its
	// checks have not decided. A record that is already there stays as it is.
	pending bool
	failed  bool // its checks have decided that it fails
	// undecided is set for an adopted instance whose checks have not decided.
	undecided bool
	// unreported and probing are set while a ttl check or a probed check has no result.
	unreported, probing bool
}

// same reports whether two wishes have the same record and the same statuses.
func (w wish) same(other wish) bool {
	return bytes.Equal(w.instance.Encode(), other.instance.Encode()) && w.health.SameStatus(other.health)
}

// tally remembers of an instance what its checks alone don't tell.
type tally struct {
	opened      bool // the first pass has been; until then it is registered as starting
	assumed     bool // it has been healthy, if only by its checks' initial status
	status      discovery.Status
	since       time.Time
	transitions uint32
}

// desire computes the wishes from the definitions and the checks' states. adopted tells which instances were found
// registered at start; tallies are carried from call to call, and forgotten for instances that are gone. It reads no
// clock and does no I/O.
func desire(
	defs map[discovery.Ref]definition, states map[probe.Key]probe.State, adopted map[discovery.Ref]bool,
	tallies map[discovery.Ref]*tally, draining bool, epoch uint64, now time.Time,
) map[discovery.Ref]wish {
	for ref := range tallies {
		if _, ok := defs[ref]; !ok {
			delete(tallies, ref)
		}
	}
	out := make(map[discovery.Ref]wish, len(defs))
	for ref, d := range defs {
		if d.heldBack != "" {
			continue
		}
		t := tallies[ref]
		if t == nil {
			t = &tally{since: now}
			tallies[ref] = t
		}
		w := wish{instance: d.instance, pending: d.unresolved}
		w.instance.Epoch = epoch
		if draining {
			w.instance.State = discovery.StateDraining
		}
		switch {
		case d.unresolved:
		case len(d.checks) == 0:
			t.opened = true
		default:
			v := judge(&d, states, t, now)
			w.unreported, w.probing = v.unreported, v.probing
			if t.apply(&w, v, adopted[ref], now); v.lapsed {
				continue
			}
		}
		out[ref] = w
	}
	return out
}

// verdict is what the checks of one instance say together.
type verdict struct {
	health          discovery.Health
	failing, output string // the first check that doesn't pass, and the first line of its output
	decided         bool   // the status rests on results: all checks have decided, or one has failed
	lapsed          bool
	unreported      bool // a ttl check has not decided
	probing         bool // a probed check has not decided
}

func judge(d *definition, states map[probe.Key]probe.State, t *tally, now time.Time) verdict {
	v := verdict{health: discovery.Health{Status: discovery.StatusPassing, Checks: make(map[string]discovery.Status, len(d.checks))}}
	all, failed := true, false
	for _, id := range sortedIDs(d.checks) {
		st := states[probe.Key{Instance: d.instance.Ref(), Check: id}]
		if t.opened && st.At.IsZero() && d.checks[id].Kind != discovery.CheckTTL {
			st.Status = cmp.Or(t.status, discovery.StatusPassing) // a new or changed check changes nothing before its first probe
		}
		st.Status = cmp.Or(st.Status, discovery.StatusCritical)
		v.health.Checks[id], v.health.Status = st.Status, discovery.Worst(v.health.Status, st.Status)
		all, failed = all && st.Decided, failed || st.Decided && !st.Status.Serving()
		if d.checks[id].Kind == discovery.CheckTTL {
			v.unreported = v.unreported || !st.Decided
		} else {
			v.probing = v.probing || !st.Decided
		}
		v.lapsed = v.lapsed || d.lapsed(st, now)
		if st.Status != discovery.StatusPassing && v.failing == "" {
			v.failing = id
			v.output, _, _ = strings.Cut(st.Output, "\n")
		}
	}
	v.decided = all || failed
	return v
}

// apply completes a wish with a verdict. An adopted instance keeps its stored health until its checks have decided, so that a restart
// of the registrar moves nothing into or out of traffic.
func (t *tally) apply(w *wish, v verdict, adopted bool, now time.Time) {
	h, reason := v.health, ""
	t.assumed = t.assumed || h.Status.Serving()
	t.opened = t.opened || v.decided && (t.assumed || adopted)
	open := t.opened || t.assumed || adopted
	w.undecided = !t.opened && adopted
	w.pending = w.undecided && w.instance.State != discovery.StateDraining
	w.failed = v.decided && !h.Status.Serving()
	if !open {
		w.instance.State = discovery.StateStarting // also while draining: it never got traffic
		reason = waitsFor(v.failing, v.output, len(h.Checks) > 1)
	} else if v.failing != "" {
		reason = v.failing + ": " + v.output
	}
	if t.opened && t.status != h.Status {
		if t.status != discovery.StatusUnknown {
			t.transitions++
		}
		t.status, t.since = h.Status, now
	}
	h.Reason, h.SinceUnixMS, h.Transitions = probe.Clip(reason, discovery.MaxReason), t.since.UnixMilli(), t.transitions
	w.health = &h
}

// overAdopted returns what to store in place of the adopted record h while the checks of w have not
// decided. A ttl check may take hours to do so, and neither a reboot nor a drain waits for that.
func (w wish) overAdopted(h held, rebooted bool) wish {
	switch {
	case rebooted && w.unreported:
		w.pending = false // the stored health rests on a report from before the reboot
	case w.instance.State == discovery.StateDraining, h.state == discovery.StateDraining && !w.probing:
		w.pending, w.health = false, cmp.Or(h.health, w.health)
	}
	return w
}

// waitsFor tells everybody why an instance is not in traffic yet.
func waitsFor(check, output string, several bool) string {
	if output == "" {
		output = "no result yet"
	}
	if several {
		output = check + ": " + output
	}
	return "waiting for its first pass: " + output
}
