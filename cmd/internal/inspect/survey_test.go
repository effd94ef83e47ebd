package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// A peerState says how a member appears to the others.
type peerState struct{ connected, answers, starting, hung bool }

// A changingCluster has three members, of which m3 changes its state at a given time. The node
// itself is none of them, so that all reports come from Query.
type changingCluster struct {
	server.Node
	change        time.Time
	before, after peerState
}

func (changingCluster) ID() uint64     { return 0 }
func (changingCluster) Leader() uint64 { return 1 }

func (changingCluster) View() *machine.View {
	return &machine.View{Auth: new(auth.State), Members: []membership.Member{{ID: 1, Name: "m1"}, {ID: 2, Name: "m2"}, {ID: 3, Name: "m3"}}}
}

func (c changingCluster) Query(ctx context.Context, member uint64, _ []byte) ([]byte, error) {
	m3, connected := c.after, []uint64{1, 2}
	if time.Now().Before(c.change) {
		m3 = c.before
	}
	if m3.connected {
		connected = append(connected, 3)
	}
	switch {
	case member != 3 || m3.answers:
		return json.Marshal(reply{Health: &health{Now: time.Now(), Leader: 1, Vitals: doctor.Vitals{Connected: connected}}})
	case m3.starting:
		return nil, nil
	case m3.hung:
		<-ctx.Done()
	}
	return nil, errors.New("not connected")
}

func TestKilledMemberIsOneProblemUntilItHasStarted(t *testing.T) {
	var (
		dead, up             = peerState{}, peerState{connected: true, answers: true}
		unanswered, unlisted = peerState{connected: true}, peerState{answers: true}
		starting, hung       = peerState{connected: true, starting: true}, peerState{connected: true, hung: true}
	)
	for name, c := range map[string]struct {
		before, after peerState
		want          string
		takes         time.Duration
	}{
		"up":                             {up, up, "", 0},
		"a peer has not seen it die":     {unanswered, dead, "cluster/down/m3 trouble.down", settleTime},
		"dead":                           {dead, dead, "cluster/down/m3 trouble.down", 0},
		"a peer has reconnected first":   {unanswered, starting, "cluster/down/m3 trouble.starting", settleTime},
		"starting":                       {starting, starting, "cluster/down/m3 trouble.starting", 0},
		"back after its peers' reports":  {unlisted, up, "", settleTime},
		"cut off from this member alone": {unanswered, unanswered, "cluster/silent/m3 trouble.silent", settleTime},
		"hung":                           {hung, hung, "cluster/silent/m3 trouble.silent", peerTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			a := &API{node: changingCluster{change: began.Add(200 * time.Millisecond), before: c.before, after: c.after}}
			state := problem.State{Readable: func(interval.Range) bool { return true }}
			for _, trouble := range a.takeSurvey(t.Context()).troubles {
				state.Troubles = append(state.Troubles, problem.Trouble{Trouble: trouble})
			}
			var found []string
			for _, f := range problem.Find(&state) {
				found = append(found, f.ID, f.Describe().Problem.Kind)
			}
			if got := strings.Join(found, " "); got != c.want || time.Since(began) != c.takes {
				t.Errorf("%s: got %q after %v, want %q after %v", name, got, time.Since(began), c.want, c.takes)
			}
		})
	}
}
