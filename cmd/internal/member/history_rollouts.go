package member

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// describeRollouts describes the beginning and the end of a "config publish". The events hold neither
// the value nor the reason for a withdrawal, which may quote it.
func describeRollouts(changes []mvcc.Event) (events []history.Event) {
	for _, change := range changes {
		key, isOffer := bytes.CutPrefix(change.KV.Key(), []byte(configrecord.Offers))
		if !isOffer || len(events) == maxRemovalEvents {
			continue
		}

		isCommit := func(c mvcc.Event) bool { return !c.Delete && bytes.Equal(c.KV.Key(), key) }
		e := history.Event{Kind: history.Change, Detail: fmt.Sprintf("%.1000q", key), Key: bytes.Clone(key)}
		switch {
		case !change.Delete && change.KV.Version() > 1:
			continue // a step of the rollout
		case !change.Delete:
			e.Action = "config offer"
		case slices.ContainsFunc(changes, isCommit):
			e.Action = "config publish"
		default:
			e.Action = "config withdraw"
		}
		events = append(events, e)
	}
	return events
}
