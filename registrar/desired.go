package registrar

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/checkreason"
)

// A desiredRecord is the state that should be stored for one instance.
type desiredRecord struct {
	instance registry.Instance
	health   *registry.Health // nil if the instance has no checks
	// pending is set while the desired state is unknown. An existing record is then left unchanged.
	// The state is unknown in three cases:
	//
	//   - The instance's address is not resolved yet.
	//   - The instance was adopted from an earlier process, and one of its checks has too few
	//     results to determine its status.
	//   - The instance is not stored, and the batch of Options.OnBatch is still open.
	pending bool
	// amended is set if the record is pending, but the statuses of its node checks have changed.
	// The fields instance and health then hold the stored record with the new statuses.
	amended bool
	failed  bool // the checks have decided that the instance is unhealthy
	// undecided is set if the instance was adopted from an earlier process and its checks have too
	// few results to determine its health.
	undecided bool
	// probing is set while a check other than a TTL check has too few results to determine its
	// status. unprobed is set while such a check has no result at all.
	probing, unprobed bool
	// reasonDue is when the rate limit allows a newer health reason, or zero if there is none.
	reasonDue time.Time
	// localReason says why a starting instance gets no traffic, if this host's log may say more
	// about that than health.Reason does.
	localReason string
	// copyName is the name to which the instance moves if another copy has its ID; see copies.go.
	copyName registry.Ref
}

// loggedReason returns the reason of a starting instance as this host's log shows it.
func (w desiredRecord) loggedReason() string {
	return checkreason.Shorten(cmp.Or(w.localReason, w.health.Reason))
}

// same reports whether w and other have the same record and the same statuses.
func (w desiredRecord) same(other desiredRecord) bool {
	return bytes.Equal(w.instance.Encode(), other.instance.Encode()) && sameVerdict(w.health, other.health)
}

// sameVerdict reports whether a and b have the same statuses, kinds of failures, timing and
// fingerprints.
func sameVerdict(a, b *registry.Health) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.SameStatus(b) && a.Answered == b.Answered && slices.Equal(a.Provisional, b.Provisional) &&
		maps.Equal(a.FailSeconds, b.FailSeconds) &&
		slices.Equal(a.Passed, b.Passed) && slices.Equal(a.Mistyped, b.Mistyped)
}

// A healthTracker records how an instance's health has changed over time. The check states do not
// include this information.
type healthTracker struct {
	// passedOnce is set once the checks have passed, or one of them is stuck. Until then the instance
	// is registered as starting.
	passedOnce bool
	// wasHealthy is set once the instance has been healthy. It is set even if that was only the
	// initial status of its checks.
	wasHealthy bool
	// displacing is set while the instance waits to replace the record of an earlier registrar. It
	// does not lapse meanwhile, because that would leave the earlier record in traffic.
	displacing bool
	// registered is set while the instance is known to be stored under this registrar's lease.
	registered         bool
	status             registry.Status
	provisional        []string // the checks whose failures are provisional
	failsProvisionally bool     // the instance is critical only because of those
	since              time.Time
	transitions        uint32
	start              int64 // the value of Instance.StartUnixMS
	reason             reasonLimiter
}

// computeDesired computes the desired records from the definitions and the check states. It reads
// no clock and does no I/O.
//
// The "adopted" map lists the instances that were already registered at startup. The caller must
// keep the "trackers" map between calls. computeDesired deletes the trackers of removed instances.
func computeDesired(
	defs map[registry.Ref]definition, states map[probe.Key]probe.State, adopted map[registry.Ref]bool,
	trackers map[registry.Ref]*healthTracker, draining bool, epoch uint64, now time.Time,
) map[registry.Ref]desiredRecord {
	for ref := range trackers {
		if _, ok := defs[ref]; !ok {
			delete(trackers, ref)
		}
	}
	out := make(map[registry.Ref]desiredRecord, len(defs))
	for ref, d := range defs {
		if d.heldBack != "" {
			continue
		}
		t := trackers[ref]
		if t == nil {
			t = &healthTracker{since: now, start: now.UnixMilli()}
			trackers[ref] = t
		}
		w := desiredRecord{instance: d.instance, pending: d.unresolved}
		w.instance.Epoch = epoch
		if draining {
			w.instance.State = registry.StateDraining
		}
		switch {
		case d.unresolved:
		case len(d.checks) == 0:
			t.passedOnce = true
		default:
			v := summarizeChecks(&d, states, t, adopted[ref], now)
			w.probing, w.unprobed = v.probing, v.unprobed
			if v.drained {
				w.followDrain()
			}
			t.apply(&w, v, adopted[ref], now)
			if v.lapsed && !t.displacing {
				continue
			}
		}
		out[ref] = w
	}
	return out
}

// A checkSummary is the combined result of an instance's checks.
type checkSummary struct {
	health          registry.Health
	failing, output string         // the first check with the worst status, and its output on one line
	localOutput     string         // output with the HTTP response's body, if there is one to show
	maxReason       int            // the size limit for a reason that includes output
	check           registry.Check // the definition of the failing check
	// unsettled is set if the failing check's last result differs from its status, so that output
	// does not explain the status.
	unsettled bool
	// Whether the health is known: either all checks have enough results, or one has failed.
	decided  bool
	lapsed   bool
	stuck    bool // a check has failed for longer than a slow start explains
	drained  bool // all targets of an alias check are drained
	probing  bool // a non-TTL check has too few results to determine its status
	unprobed bool // a non-TTL check has no result
}

func summarizeChecks(d *definition, states map[probe.Key]probe.State, t *healthTracker, adopted bool, now time.Time) checkSummary {
	v := checkSummary{
		health: registry.Health{
			Status: registry.StatusPassing, Checks: make(map[string]registry.Status, len(d.checks)),
		},
	}
	all, failed := true, false
	for _, id := range slices.Sorted(maps.Keys(d.checks)) {
		st := states[probe.Key{Instance: d.instance.Ref(), Check: id}]
		unproven := !st.Decided && !st.Status.Serving()

		switch {
		case d.checks[id].Kind == registry.CheckTTL:
		case t.passedOnce && (st.At.IsZero() || unproven):
			// A new or changed check has no effect until it has passed, or has failed often enough.
			st.Status = cmp.Or(t.status, registry.StatusPassing)
			st.Provisional = slices.Contains(t.provisional, id) || t.failsProvisionally
		case (t.passedOnce || adopted) && unproven:
			st.Provisional = true // after a restart or reload, the check has not failed often enough yet
		}
		if st.Provisional || (st.TimedOut && st.Status.Serving()) {
			v.health.Provisional = append(v.health.Provisional, id)
		}
		st.Status = cmp.Or(st.Status, registry.StatusCritical)
		if registry.Worst(v.health.Status, st.Status) != v.health.Status {
			v.describeFailure(id, d.checks[id], st)
		}
		v.health.Checks[id], v.health.Status = st.Status, registry.Worst(v.health.Status, st.Status)
		v.health.Answered = v.health.Answered || (st.Answered && !st.Status.Serving())
		all, failed = all && st.Decided, failed || st.Decided && !st.Status.Serving()
		if d.checks[id].Kind == registry.CheckTTL {
			v.addReport(id, d.checks[id], st)
		} else {
			v.addTiming(id, d.checks[id])
			v.probing, v.unprobed = v.probing || !st.Decided, v.unprobed || st.At.IsZero()
		}
		v.stuck, v.drained = v.stuck || st.Stuck, v.drained || st.Drained
		v.lapsed = v.lapsed || d.lapsed(id, st, now)
	}
	v.decided = all || failed
	return v
}

// addTiming records how long a probing check may need to fail, if that is longer than by default.
func (v *checkSummary) addTiming(id string, c registry.Check) {
	const usual = registry.DefaultCheckInterval*registry.DefaultFall + registry.DefaultCheckTimeout

	c.Normalize()
	seconds := math.Ceil(c.Interval.Seconds()*float64(c.Fall) + c.Timeout.Seconds())
	if seconds <= usual.Seconds() {
		return
	}
	if v.health.FailSeconds == nil {
		v.health.FailSeconds = map[string]uint32{}
	}
	v.health.FailSeconds[id] = uint32(min(seconds, math.MaxUint32))
}

// apply sets the state and health of the record w from the check summary v. An instance adopted
// from an earlier process keeps its stored health until its checks have enough results. That way a
// restart does not move instances into or out of traffic.
func (t *healthTracker) apply(w *desiredRecord, v checkSummary, adopted bool, now time.Time) {
	h, reason := v.health, ""
	t.provisional, t.failsProvisionally = h.Provisional, h.FailsProvisionally()
	t.wasHealthy = t.wasHealthy || h.Status.Serving()
	t.passedOnce = t.passedOnce || v.decided && (t.wasHealthy || adopted)
	// A stuck instance becomes critical, so that its service's protect threshold counts it. It must
	// be registered first, because a critical record would displace that of a running registrar.
	if v.stuck && t.registered && !t.passedOnce {
		t.passedOnce, t.status = true, h.Status // the failure keeps its start time
	}
	open := t.passedOnce || t.wasHealthy || adopted
	w.undecided = !t.passedOnce && adopted
	w.pending = w.undecided && w.instance.State != registry.StateDraining
	w.failed = v.decided && !h.Status.Serving()
	if !open {
		// The instance has never received traffic, so it stays in the starting state even during a
		// drain.
		w.instance.State, w.instance.FollowsDrain = registry.StateStarting, false
		reason = startingReason(v.failing, v.output, len(h.Checks) > 1)
		if v.localOutput != "" {
			w.localReason = startingReason(v.failing, v.localOutput, len(h.Checks) > 1)
		}
		v.maxReason = max(v.maxReason, len(startingPrefix)+registry.MaxReason)
	} else if v.failing != "" {
		reason = v.failing + ": " + v.output
	}
	if t.passedOnce && t.status != h.Status {
		if t.status != registry.StatusUnknown {
			t.transitions++
		}
		t.status, t.since = h.Status, now
	}
	h.Reason, h.SinceUnixMS, h.Transitions = probe.Clip(reason, v.maxReason), t.since.UnixMilli(), t.transitions
	t.reason.follow(v.check)
	h.Reason, w.reasonDue = t.reason.limit(h, !open, v.unsettled, now)
	if t.reason.short {
		h.Reports = nil
	}
	w.health = &h
}

// overAdopted decides whether to overwrite the record h, which was adopted from an earlier process.
// It is called while the checks of w have too few results to determine the health, and returns the
// desired record.
//
// Normally h is left unchanged until there are enough results. After a reboot, the first probes are
// enough. Neither a reboot nor a drain waits for TTL checks, which may go hours without a report.
func (w desiredRecord) overAdopted(h storedRecord, rebooted bool) desiredRecord {
	switch {
	case rebooted && !w.unprobed:
		w.pending = false // the stored health is probably that of a program that no longer runs
	case w.instance.State == registry.StateDraining, h.state == registry.StateDraining && !w.probing:
		w.pending, w.health = false, cmp.Or(h.health, w.health)
	}
	return w
}

// startingPrefix begins the reason of a starting instance. It does not count against
// [registry.MaxReason], because it would leave too little room for the cause.
const startingPrefix = checkreason.StartingPrefix

// startingReason returns the text that explains why a starting instance does not receive traffic
// yet.
func startingReason(check, output string, several bool) string {
	output = cmp.Or(output, noResult)
	if several {
		output = check + ": " + output
	}
	return startingPrefix + output
}
