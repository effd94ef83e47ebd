package security

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// startPair starts two members whose peers listen on the network, and waits until both are ready.
func (s exposureSite) startPair(scheme, flags string) (members []*harness.Process) {
	s.Helper()
	for n := 1; n <= 2; n++ {
		args := s.args(pairMember(n, scheme) + flags)
		members = append(members,
			harness.Start(s.T, program.NewOutput(), s.dir, []string{"HOME=" + s.dir}, harness.Muster, args...))
	}
	for _, m := range members {
		m.Await(s.T, harness.WaitTimeout, cluster.ReadyLine)
	}
	return members
}

func pairMember(n int, scheme string) string {
	return fmt.Sprintf("server --name m%[1]d --data-dir $DIR/m%[1]d --dns-listen= --unsafe-no-fsync "+
		"--listen-client-urls http://127.0.0.%[1]d:2379 --listen-peer-urls %[2]s://192.0.2.1:500%[1]d "+
		"--initial-cluster m1=%[2]s://192.0.2.1:5001,m2=%[2]s://192.0.2.1:5002", n, scheme)
}

func TestARunningClusterSecuresItsPeersAsTheRefusalSays(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		stop := func(members []*harness.Process) {
			for _, m := range members {
				m.Terminate(s.T, harness.WaitTimeout)
			}
		}
		members := s.startPair("http", " --allow-insecure")
		s.ok("ctl put a secret")
		stop(members)
		for _, line := range []string{pairMember(1, "http"), pairMember(1, "https") + " --peer-auto-tls"} {
			s.run(line).Says(s.T, 2, "--allow-insecure now", "all members together", "members.md#secure-the-peers")
		}

		if err := os.WriteFile(filepath.Join(s.dir, "token"), []byte(strings.Repeat("0f", 32)), 0o600); err != nil {
			s.Fatal(err)
		}
		members = s.startPair("https", " --peer-auto-tls --join-token-file $DIR/token")
		s.prints("ctl get a", "secret")
		stop(members)

		// Alone, a member cannot know whether authentication has been enabled.
		args := s.args(pairMember(1, "https") + " --peer-auto-tls --join-token-file $DIR/token $TLS " +
			"--listen-client-urls https://" + exposedPort)
		harness.Start(s.T, program.NewOutput(), s.dir, nil, harness.Muster, args...).Await(s.T,
			harness.WaitTimeout, "serving client traffic")
		s.run("ctl --endpoints https://"+exposedPort+" --insecure-skip-tls-verify --command-timeout 2s get a").
			Says(s.T, 1, "no quorum")
	})
}

func TestAGatewayWithoutIPv6UsesANamesOtherAddressOrDoesNotStart(t *testing.T) {
	slot.Parallel(t)
	withExposureSite(t, func(s exposureSite) {
		s.seed("ctl user add root:secret", "ctl auth enable")
		s.serve(exposedMember + ",https://[::1]:2379,https://[::1]:3379")
		hosts := filepath.Join(s.dir, "hosts")
		if err := os.WriteFile(hosts, []byte("::1 localhost\n127.0.0.1 localhost\n"), 0o600); err != nil {
			s.Fatal(err)
		}
		gateway := func(endpoint string) []string {
			return append([]string{
				"-m", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, hosts, harness.Muster,
			},
				s.args("gateway start --listen-addr "+exposedPort+" --endpoints https://"+endpoint)...)
		}
		for _, endpoint := range []string{"[::1]:2379", "localhost:3379"} {
			r := harness.RunProgram(s.T, nil, "", "unshare", gateway(endpoint)...)
			r.Says(s.T, 1, "another address", "--allow-insecure")
		}
		harness.Start(s.T, program.NewOutput(), s.dir, nil, "unshare", gateway("localhost:2379")...).
			Await(s.T, harness.WaitTimeout, "agent is ready")
		remote := "ctl --endpoints https://" + exposedPort + " --insecure-skip-tls-verify --user root:secret "
		s.prints(remote+"get a", "secret")
		s.run(remote+"auth disable").Says(s.T, 1, "locked out") // it still counts as remote
	})
}
