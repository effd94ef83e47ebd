package long

import (
	"context"
	"crypto/tls"
	"flag"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

var crowdSize = flag.Int("crowd", 0, "how many TLS clients connect to a member with 256 MiB (make crowd)")

// openFromHost opens a TLS client on the nth of many loopback addresses.
func openFromHost(t *testing.T, n int, member string) *sdk.Client {
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 2, byte(n/250), byte(1+n%250))}}
	c := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{
		Endpoints: []string{"https://" + member},
		TLS:       &tls.Config{InsecureSkipVerify: true},
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return from.DialContext(ctx, "tcp", addr)
		},
	}))
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestASmallMemberSurvivesACrowd(t *testing.T) {
	if *crowdSize == 0 {
		t.Skip("run it with make crowd")
	}
	group := harness.Must[*cgroup.Group](t)(cgroup.New("memory"))
	t.Cleanup(func() { _ = group.Remove() })
	if err := group.LimitMemory(256 << 20); err != nil {
		t.Fatal(err)
	}
	addr := harness.FreePort(t)
	command := group.Command(harness.Muster, "server", "--data-dir="+t.TempDir(), "--auto-tls", "--dns-listen=",
		"--listen-client-urls=https://"+addr, "--advertise-client-urls=https://"+addr,
		"--listen-peer-urls=http://"+harness.FreePort(t))
	member := harness.Must[*program.Process](t)(program.Start(program.NewOutput(), "", nil, command[0], command[1:]...))
	t.Cleanup(func() { member.Kill() })
	if err := member.AwaitLine(t.Context(), cluster.ReadyLine); err != nil {
		t.Fatal(err)
	}
	writer := openFromHost(t, 0, addr)
	harness.Must[sdk.PutResult](t)(writer.Put(t.Context(), "k", nil))

	var watchers sync.WaitGroup
	t.Cleanup(watchers.Wait)
	notified := make([]atomic.Bool, *crowdSize)
	for n := range notified {
		c := openFromHost(t, n, addr)
		watchers.Go(func() {
			for retry.Sleep(t.Context(), time.Second) {
				for _, err := range c.Watch(t.Context(), "k") {
					notified[n].Store(err == nil)
				}
			}
		})
	}
	// countServed keeps the crowd busy for a while, and returns how many clients get the last change.
	countServed := func() (served int) {
		for range 8 {
			_, _ = writer.Put(t.Context(), "k", nil) // the count shows a failure
			<-time.After(3 * time.Second)
			served = 0
			for n := range notified {
				if notified[n].Swap(false) {
					served++
				}
			}
		}
		return served
	}

	before := countServed()
	_ = member.Cmd.Process.Signal(syscall.SIGSTOP)
	<-time.After(15 * time.Second)
	_ = member.Cmd.Process.Signal(syscall.SIGCONT)
	after := countServed()
	t.Logf("the member serves %d clients before a freeze, and %d after it", before, after)
	if member.Ended() {
		t.Error("the member was killed")
	} else if want := min(*crowdSize, 2500); min(before, after) < want {
		t.Errorf("want at least %d", want)
	}
}
