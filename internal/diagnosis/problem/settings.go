package problem

import (
	"net/url"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// readerGrace is how long a reader may take to apply the stored value.
const readerGrace = 2 * time.Minute

func (e *evaluation) checkSettings() {
	for _, s := range e.Settings {
		if s.Abandoned(e.Now) {
			e.add(ConfigAbandoned, Warning, url.PathEscape(s.Key), func() Problem { return e.describeAbandoned(s) })
		}

		e.checkStuckReaders(s)
		e.checkDeleted(s)

		rejecting := slices.DeleteFunc(slices.Clone(s.Readers), func(r rollout.Reader) bool { return !rejects(s, r) })
		if len(rejecting) > 0 && s.Stored.Revision != 0 {
			e.add(ConfigRejected, Warning, url.PathEscape(s.Key), func() Problem {
				return e.describeRejected(s, rejecting)
			})
		}
	}
}

// checkDeleted reports a key that is gone although running readers still have one of its values.
func (e *evaluation) checkDeleted(s rollout.Status) {
	first := slices.IndexFunc(s.Readers, func(r rollout.Reader) bool { return r.Using != 0 })
	if s.Stored.Revision != 0 || first < 0 {
		return
	}

	e.add(ConfigDeleted, Warning, url.PathEscape(s.Key), func() Problem {
		return Problem{
			Key: []byte(s.Key), Start: e.History.Deleted(s.Key),
			Problem: phrase.New("problem.config_deleted", "key", quote(s.Key)),
			Cause:   phrase.New("cause.config_deleted", "reader", quote(s.Readers[first].String())),
			Remedy:  phrase.New("remedy.config_deleted", "key", termescape.ShellArgs(s.Key)),
		}
	})
}

// rejects reports whether r has an error that a withdrawn offer does not explain.
func rejects(s rollout.Status, r rollout.Reader) bool {
	return r.Error != "" && (s.Offer != nil || r.Using <= s.Stored.Revision)
}

func (e *evaluation) checkStuckReaders(s rollout.Status) {
	if s.Offer != nil || s.Stored.Revision == 0 {
		return
	}

	ended := e.History.Deleted(configrecord.OfferKey(s.Key))
	for _, r := range s.Readers {
		if r.Malformed || rejects(s, r) || (r.Step == 0 && (r.Using == 0 || r.Using == s.Stored.Revision)) {
			continue
		}
		start, grace := ended.later(e.History.Written(r.Record)), readerGrace
		if r.Step == 0 || s.Ignored != nil { // otherwise it has missed the rollout's end, which no put excuses
			start = start.later(e.History.WrittenAfter(s.Key, max(r.Using, r.Step)))
			grace += time.Duration(r.Wait) * time.Second
		}
		if r.Error == "" && (start.Since.IsZero() || e.Now.Sub(start.Since) < grace) {
			continue
		}

		e.add(ConfigStuck, Warning, url.PathEscape(s.Key), func() Problem { return describeStuck(s, r, start) })
		return
	}
}

func describeStuck(s rollout.Status, r rollout.Reader, start Start) Problem {
	p := Problem{
		Key: []byte(s.Key), Start: start,
		Problem: phrase.New("problem.config_stuck", "key", quote(s.Key), "reader", quote(r.String())),
		Cause:   phrase.New("cause.config_behind"),
		Remedy:  phrase.New("remedy.config_stuck", "key", termescape.ShellArgs(s.Key)),
	}
	if r.Step != 0 || s.Unreturned(r) {
		p.Cause = phrase.New("cause.config_unreturned")
	}
	return p
}

func (e *evaluation) describeAbandoned(s rollout.Status) Problem {
	key := termescape.ShellArgs(s.Key)
	p := Problem{
		Key: []byte(s.Key), Start: e.History.Written(configrecord.OfferKey(s.Key)),
		Problem: phrase.New("problem.config_abandoned",
			"key", quote(s.Key), "using", len(s.Using(s.Offer.ID)), "count", len(s.Readers)),
		Cause:  phrase.New("cause.config_abandoned"),
		Remedy: phrase.New("remedy.config_abandoned", "key", key),
	}

	if s.Offer.Failure != "" {
		p.Cause = phrase.New("cause.config_withdrawing", "reason", quote(s.Offer.Failure))
		p.Remedy = phrase.New("remedy.config_withdrawing", "key", key)
	}
	return p
}

func (e *evaluation) describeRejected(s rollout.Status, rejecting []rollout.Reader) Problem {
	first := rejecting[0]
	start := e.History.Written(first.Record)
	start.AtLeast = true // a rollout makes the reader write its report again
	return Problem{
		Key: []byte(s.Key), Start: start,
		Problem: phrase.New("problem.config_rejected",
			"key", quote(s.Key), "rejecting", len(rejecting), "count", len(s.Readers)),
		Cause:  phrase.New("cause.config_rejected", "reader", quote(first.String()), "reason", quote(first.Error)),
		Remedy: phrase.New("remedy.config_rejected", "key", termescape.ShellArgs(s.Key)),
	}
}
