package problem

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// fleetLifetime is the lifetime from which a shared token probably lies in a machine image, and was
	// not made for one rollout.
	fleetLifetime = 7 * 24 * time.Hour
	// A fleet's token is reported from tokenWarning before its expiry, or in the last third of its lifetime
	// if that is shorter, until the cluster may forget it.
	tokenWarning = 14 * 24 * time.Hour
	tokenMemory  = 30 * 24 * time.Hour
)

// checkFleetTokens reports the tokens that new hosts depend on, and that fail or are about to.
func (e *evaluation) checkFleetTokens() {
	for _, g := range e.Enrollment.fleetTokens() {
		expiry := time.Unix(0, g.Expires)
		state, remedy := "", "remedy.token_reinstate"
		switch left := expiry.Sub(e.Now); {
		case left < -tokenMemory:
			continue
		case g.Used >= g.Uses && (g.Ephemeral == 0 || left < 0): // all of its hosts have enrolled
			continue
		case g.Suspended:
			state = "problem.token_suspended"
		case left <= 0:
			state = "problem.token_expired"
		case g.Ephemeral > 0 && (g.Uses-g.Used)*10 < g.Uses:
			state, remedy = "problem.token_spent", "remedy.token_replace"
		case left < min(tokenWarning, g.Lifetime()/3):
			state = "problem.token_expires"
		default:
			continue
		}
		e.add(Certificate, Warning, "token/"+g.ID, func() Problem {
			return Problem{
				Problem: phrase.New(state, "token", g.ID, "time", expiry, "count", g.Uses-g.Used),
				Cause:   phrase.New("cause.fleet_token"), Remedy: phrase.New(remedy, "token", g.ID),
			}
		})
	}
}

// fleetTokens returns the tokens for hosts that have yet to start. It omits a token if hosts with the
// same rights have moved on to a newer one.
func (n *Enrollment) fleetTokens() (tokens []*enroll.Grant) {
	lastUse := map[string]int64{}
	for _, id := range n.Identities {
		lastUse[id.Token] = max(lastUse[id.Token], id.Enrolled)
	}
	newest := map[string]int64{} // by rights, when the newest token in use was created
	for _, g := range n.Tokens {
		if g.Revoked != 0 || !g.IsShared() || g.Ephemeral == 0 && g.Lifetime() < fleetLifetime {
			continue
		}
		tokens = append(tokens, g)
		if g.Used > 0 {
			rights := fmt.Sprint(g.Rights)
			newest[rights] = max(newest[rights], g.Created)
		}
	}
	return slices.DeleteFunc(tokens, func(g *enroll.Grant) bool {
		return max(g.Created, g.Extended, lastUse[g.ID]) < newest[fmt.Sprint(g.Rights)]
	})
}
