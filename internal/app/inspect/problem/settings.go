package problem

import (
	"net/url"
	"slices"

	"github.com/musterhq/muster/internal/app/inspect/phrase"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

func (e *evaluation) checkSettings() {
	for _, s := range e.Settings {
		if s.Abandoned(e.Now) {
			e.add(ConfigAbandoned, Warning, url.PathEscape(s.Key), func() Problem { return e.describeAbandoned(s) })
		}

		rejecting := slices.DeleteFunc(slices.Clone(s.Readers), func(r rollout.Reader) bool { return r.Error == "" })
		if len(rejecting) > 0 && s.Stored.Revision != 0 {
			e.add(ConfigRejected, Warning, url.PathEscape(s.Key), func() Problem {
				return e.describeRejected(s, rejecting)
			})
		}
	}
}

func (e *evaluation) describeAbandoned(s rollout.Status) Problem {
	key := termescape.ShellWord(s.Key)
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
		Remedy: phrase.New("remedy.config_rejected", "key", termescape.ShellWord(s.Key)),
	}
}
