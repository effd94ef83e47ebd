package inspect

import (
	"context"
	"net/http"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/base/moment"
)

// clientSkew returns how far the client's clock is ahead of this member's, or nil if the request has
// no Date.
func clientSkew(request http.Header) *time.Duration {
	date, err := http.ParseTime(request.Get("Date"))
	if err != nil {
		return nil
	}
	return new(time.Until(date))
}

// checkClock returns the present on the client's clock, or else on this member's, if that contradicts
// the leader's and no majority of the clocks supports the leader. Otherwise it returns leader. The
// journals alone cannot show that the leader's clock is wrong at present.
func (a *API) checkClock(ctx context.Context, r *reader, leader time.Time) time.Time {
	agrees := func(t time.Time) bool { return t.Sub(leader).Abs() <= moment.Drift }
	other, fromClient := time.Now().UTC(), r.clientSkew != nil
	if fromClient {
		other = other.Add(*r.clientSkew)
	}
	if agrees(other) {
		return leader
	}
	votes := 0
	if fromClient {
		votes--
	}
	replies, _ := a.queryAll(ctx, r.view.Members, peerQuery{Clock: true})
	for _, reply := range replies {
		if agrees(reply.Clock) {
			votes++
		} else if !reply.Clock.IsZero() {
			votes--
		}
	}
	if votes > 0 {
		return leader
	}
	return other
}

// allowForWrongClocks corrects the place p of the time t by the range from the fullest journal. It
// fails if that range holds several revisions.
func allowForWrongClocks(p journal.Place, t time.Time, replies []reply) (journal.Place, error) {
	var best journal.Range
	for _, reply := range replies {
		if reply.Range.Known > best.Known {
			best = reply.Range
		}
	}
	switch {
	case best.First != best.Last:
		return p, newError(http.StatusConflict, "past_clock", "time", t, "first", max(best.First, 1), "last", best.Last)
	case best.Known == 0 || p.Rev == best.Last && p.Next != 0 && settled(p, best.Last+1):
		return p, nil
	}
	return journal.Place{Rev: best.Last, Next: best.Last + 1}, nil
}
