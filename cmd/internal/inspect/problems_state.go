package inspect

import (
	"fmt"
	"slices"
	"sort"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// problemState collects the input of the rules except for the recipes, and notes on what they
// cannot check.
func (a *API) problemState(r *reader, s *survey) (*problem.State, []phrase.Phrase) {
	h := dater{a, r.at, a.sample()}
	state, notes := &problem.State{Now: time.Now(), Readable: r.readable}, []phrase.Phrase{}
	state.History = problem.StoredHistory{At: r.at, When: h.when}
	if a.lacksQuorum(s) {
		state.Now = h.lastCurrent(time.Unix(0, r.view.MaxTime))
	}
	if s != nil {
		for _, t := range s.troubles {
			state.Troubles = append(state.Troubles, problem.Trouble{Trouble: t, Start: h.troubleStart(t, s)})
		}
	}
	if r.view.HasAlarm(pb.AlarmType_CORRUPT) {
		return state, notes // no keys are served
	}
	if state.Registry = a.registry.Snapshot(); state.Registry == nil {
		notes = append(notes, phrase.New("missing.registry"))
	}
	state.Unwell = a.unwell.Unwell(state.Registry)
	state.Hosts, state.Vanished = a.hostSource(r, state.Registry), a.hosts.Vanished(r.view)
	if r.root {
		state.Enrollment = enrollmentFacts(r.view, s)
	}
	state.Links, state.Quotas = replicas(r.at), r.view.Quotas
	backups, malformed, tooMany := r.backups()
	state.Backups, notes = backups, append(notes, tooMany...)
	malformed = slices.Concat(malformedKeys(r, hostrecord.HostPrefix, state.Hosts.Records), malformedKeys(r, hostrecord.VanishedPrefix, state.Vanished), malformed)
	if len(malformed) > 0 {
		notes = append(notes, phrase.New("missing.malformed", "count", len(malformed), "key", []byte(malformed[0])))
	}
	return state, notes
}

// malformedKeys returns the keys of the records that the caller may read but that cannot be decoded.
func malformedKeys[R hostrecord.Record](r *reader, prefix string, entries []*hosts.Entry[R]) (keys []string) {
	for _, e := range entries {
		if e.Err != nil && r.readable(point(prefix+e.Name)) {
			keys = append(keys, prefix+e.Name)
		}
	}
	return keys
}

// replicas returns the cursors of the replicas of other data centres, like [linkstate.Copies].
func replicas(at *mvcc.Moment) (copies []linkstate.Copy) {
	for rec := range at.Live(prefix(linkstate.StatePrefix)) {
		if c, ok := linkstate.KeyCopy(string(rec.Key()), rec.Value()); ok {
			copies = append(copies, c)
		}
	}
	for from, more := linkstate.Prefix, true; more; {
		more = false
		for rec := range at.Live(page(linkstate.Prefix, from)) {
			c, next, ok := linkstate.RegistryCopy(string(rec.Key()), rec.Value())
			from, more = next, true
			if ok {
				copies = append(copies, c)
			}
			break
		}
	}
	return copies
}

// addRecipes adds the queues and the settings to a state. The history must not call it: the queues'
// index reads every changed key, and every viewer would see the errors of a setting's readers.
func (a *API) addRecipes(state *problem.State, r *reader) {
	if !r.view.HasAlarm(pb.AlarmType_CORRUPT) {
		state.Queues = a.queuesWithDeadLetters(r, dater{a, r.at, a.sample()})
		state.Subscribers = a.failingSubscribers(r)
		state.Pauses = a.queuePauses(r)
		state.Settings = a.unsettledSettings(r)
	}
}

func (a *API) queuesWithDeadLetters(r *reader, h dater) (queues []problem.Queue) {
	names, _ := a.recipes.recentNames(r)
	for _, name := range names {
		if !r.readable(prefix(name + "/")) {
			continue
		}
		dead := prefix(name + "/dead/")
		e := queueEntry{Name: []byte(name), Dead: r.at.Count(dead), Claimed: r.at.Count(prefix(name + "/held/work/"))}
		r.countOrphans(&e)
		if e.Dead > 0 {
			queues = append(queues, problem.Queue{Name: name, Dead: e.Dead, Sample: func() (problem.Start, string) { return h.sampleDeadLetters(dead) }})
		}
	}
	return queues
}

// A dater dates the revisions of one state.
type dater struct {
	api     *API
	at      *mvcc.Moment
	samples []sample
}

// when returns the time of a revision. If the journal no longer has the revision, the member's
// samples show a time by which it had been written.
func (h dater) when(rev int64) problem.Start {
	if rev == 0 {
		return problem.Start{}
	}
	if w, ok := h.api.member.Journal.Lookup(rev); ok {
		return problem.Start{Since: w.Time}
	}
	if rev <= h.api.startRev {
		return problem.Start{Since: h.api.started, AtLeast: true}
	}
	if i := sort.Search(len(h.samples), func(i int) bool { return h.samples[i].rev >= rev }); i < len(h.samples) {
		return problem.Start{Since: h.samples[i].time.UTC(), AtLeast: true}
	}
	return problem.Start{}
}

// sampleDeadLetters implements [problem.Queue.Sample]. It reads a bounded number of dead letters.
func (h dater) sampleDeadLetters(keys interval.Range) (oldest problem.Start, reason string) {
	const maxRead = 1000
	var first, last mvcc.Record
	read := 0
	for rec := range h.at.Live(keys) {
		if read++; read > maxRead {
			break
		}
		if first == nil || rec.ModRevision() < first.ModRevision() {
			first = rec
		}
		if rec.ModRevision() > last.ModRevision() {
			last = rec
		}
	}
	var attempts, put int64
	_, _ = fmt.Sscanf(string(last.Value()), "1 %d %d %q", &attempts, &put, &reason) // a value in another format has no known reason
	oldest = h.when(first.ModRevision())
	oldest.AtLeast = oldest.AtLeast || read > maxRead
	return oldest, reason
}

// lastCurrent returns the last time at which the member's state is known to have been current,
// given the time of the last entry that it applied.
func (h dater) lastCurrent(applied time.Time) time.Time {
	for _, s := range slices.Backward(h.samples) {
		if s.hasLeader && s.time.After(applied) {
			return s.time
		}
	}
	return applied
}

// leaderlessSince returns the time since which every sample has found no leader, or the zero time.
func (h dater) leaderlessSince() (since time.Time) {
	for _, s := range slices.Backward(h.samples) {
		if s.hasLeader {
			break
		}
		since = s.time.UTC()
	}
	return since
}

// troubleStart returns when a trouble of the cluster began, if a record shows that.
func (h dater) troubleStart(t doctor.Trouble, s *survey) problem.Start {
	switch t.Problem.Kind {
	case "trouble.no_quorum", "trouble.no_leader":
		return problem.Start{Since: h.leaderlessSince(), AtLeast: true}
	case "trouble.down", "trouble.starting", "trouble.frozen":
		// The leader counts an absence from its own election at the earliest.
		return problem.Start{Since: s.absentSince[t.Problem.Args["member"]], AtLeast: true}
	case "trouble.suspects":
		for rec := range h.at.Live(prefix(registry.SuspectMark)) {
			return problem.Start{Since: h.when(rec.CreateRevision()).Since, AtLeast: true}
		}
	case "trouble.certificate_expired", "trouble.managed_expired":
		expiry, _ := time.Parse(time.RFC3339, t.Problem.Args["time"]) // zero if it is malformed
		return problem.Start{Since: expiry}
	}
	return problem.Start{}
}
