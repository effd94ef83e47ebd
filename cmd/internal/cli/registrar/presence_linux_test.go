package registrar

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAKilledRegistrarBecomesSuspectBeforeItsLeaseExpires(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	file := filepath.Join(t.TempDir(), "registrar.yaml")
	const config = "node: {name: file}\nlease: {ttl: 45s}\nservices: [{name: web, ports: {http: 8080}}]\n"
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}

	killed := []*program{
		launch(t, "registrar", webArgs(s, "--node=quiet", "--ttl=45s", "--early-detection=false")...),
		launch(t, "registrar", "--config", file, "--endpoints", s.client),
		launch(t, "registrar", webArgs(s, "--node=run", "--ttl=45s")...),
	}
	launch(t, "registrar", webArgs(s, "--node=stays", "--ttl=45s")...)
	w.await(t, "file-web=PASSING quiet-web=PASSING run-web=PASSING stays-web=PASSING", waitTimeout)
	awaitPresenceStreams(t, s, 3)

	for _, p := range killed {
		p.signal(t, syscall.SIGKILL)
	}
	w.await(t, "file-web=SUSPECT quiet-web=PASSING run-web=SUSPECT stays-web=PASSING", 25*time.Second)
}

// awaitPresenceStreams waits until the member has accepted n streams, each of which it answers once.
func awaitPresenceStreams(t *testing.T, s *server, n int) {
	t.Helper()
	answers := regexp.MustCompile(fmt.Sprintf(`(?m)^grpc_server_msg_sent_total\{grpc_method="Hold".* %d$`, n))
	cluster.Eventually(t, waitTimeout, 50*time.Millisecond, "the member accepts the streams", func() bool {
		resp, err := http.Get("http://" + s.client + "/metrics")
		if err != nil {
			return false
		}
		defer resp.Body.Close()

		metrics, _ := io.ReadAll(resp.Body)
		return answers.Match(metrics)
	})
}
