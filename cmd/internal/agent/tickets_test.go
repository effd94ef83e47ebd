package agent

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/sdk"
)

func TestARestartedAgentLogsInWithItsTicketsUnlessThePasswordIsWrong(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	const settings = asHostUser + asDefaultUser + withHTTP + withService
	f.start(settings)
	f.awaitCode(webPath, "", http.StatusOK)
	f.logInBoth()
	f.stop()

	// The new member remembers no password. It hashes only root's.
	f.stopMember()
	f.startMember(server.Default(), "http", sdk.Config{})
	f.done(f.root.Get(f.ctx, "x"))
	f.start(settings)
	f.logInBoth()
	if text := f.memberMetrics(); !strings.Contains(text, "\nmuster_server_password_hashes_total 1\n") {
		t.Errorf("the agent's logins were hashed:\n%s", text)
	}

	f.write("host.pw", "wrong\n")
	f.start(settings)
	f.awaitProblem("access", "write the current password to "+f.path("host.pw"))
}

// logInBoth makes one call as the agent's user and one as its default user.
func (f *fixture) logInBoth() {
	f.Helper()
	f.done(f.agent.client.Get(f.ctx, "/muster/x"))
	f.done(f.agent.callers.Client.Get(f.agent.callers.WithToken(f.ctx, ""), "/muster/x"))
}

func (f *fixture) memberMetrics() string {
	f.Helper()
	q, err := http.NewRequestWithContext(f.ctx, http.MethodGet, f.endpoint+"/metrics", nil)
	f.ok(err)
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	f.ok(err)
	return string(text)
}
