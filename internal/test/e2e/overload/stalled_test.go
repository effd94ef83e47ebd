package overload

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// stalledClientsEnv names the environment variable that sets the number of clients. If it is set,
// all routes are tested, not only those marked quick.
const stalledClientsEnv = "MUSTER_STALLED_CLIENTS"

// stalledSuites has an entry for each kind of server. Each file adds its own in init.
var stalledSuites []stalledSuite

type stalledSuite struct {
	name  string
	start func(t *testing.T) stalledTarget
}

// A stalledTarget is a running server that the test connects stalled clients to. A stalled client
// stops reading or stops sending in the middle of a request. The server holds enough data to make
// its responses large.
type stalledTarget struct {
	pid   int
	limit int64 // maximum allowed resident memory, in bytes
	// added, if set, returns how many bytes of data the test's requests have stored so far.
	added  func() int64
	routes []stalledRoute
	probe  func() error // makes another user's requests
	// idle, if set, reports whether the server has finished all work for disconnected clients.
	idle func() bool
}

type stalledRoute struct {
	name  string
	quick bool  // include the route in the short run
	extra int64 // bytes by which this route may exceed the target's limit
	// stall opens one client that makes no progress. It must not wait for an answer.
	stall func(t *testing.T) io.Closer
	// startCheck, if set, is called before the clients connect. The clients stall at least until
	// the returned function reports that the server has done the work under test.
	startCheck func(t *testing.T) func() bool
}

// generic reports whether the route is tested with a client that works for any route, instead of
// one written for this route.
func (r stalledRoute) generic() bool {
	return !r.quick && (strings.Contains(r.name, "generic") || strings.HasSuffix(r.name, "(upload)"))
}

// stallTimes sets how long clients stall. The fields least and most are the minimum and maximum
// duration. Between these limits, the stall ends once peak memory has not changed for the duration
// in the field flat.
type stallTimes struct{ least, flat, most time.Duration }

var (
	quickStall = stallTimes{least: 700 * time.Millisecond, most: 700 * time.Millisecond}
	// fullStall lasts longer than 2 s, because a server whose memory budget is exhausted waits 2 s
	// before it evicts stalled clients in favour of waiting clients.
	fullStall = stallTimes{least: 2500 * time.Millisecond, flat: time.Second, most: 6 * time.Second}
	// genericStall is used for a route that has no test client written specifically for it. It is
	// not used if the server's memory grows by genericGrowth bytes or more.
	genericStall = stallTimes{flat: 200 * time.Millisecond, most: fullStall.most}
)

const (
	genericGrowth = 64 << 20
	flatGrowth    = 2 << 20 // memory growth of fewer bytes than this is ignored
	checkTimeout  = 2 * time.Minute
)

func TestStalledClientsLeaveMemoryBoundedAndOthersServed(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("peak memory is read from /proc")
	}
	clients, times, all := 100, quickStall, false
	if s := os.Getenv(stalledClientsEnv); s != "" {
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			t.Fatalf("%s=%q: want a number of clients", stalledClientsEnv, s)
		}
		clients, times, all = n, fullStall, true
	}
	for _, suite := range stalledSuites {
		t.Run(suite.name, func(t *testing.T) {
			if all {
				slot.Parallel(t) // each suite mostly waits
			}
			target := suite.start(t)
			for _, route := range target.routes {
				if all || route.quick {
					t.Run(strings.ReplaceAll(route.name, "/", "_"), func(t *testing.T) { target.runRoute(t, route, clients, times) })
				}
			}
		})
	}
}

// startOnSmallHost starts a member that sees a host with the given bytes of memory. Nothing enforces
// that size, so the test still measures what the member takes.
//
// The limits hold only for a member that knows them. With memory to spare, a member allows garbage
// of twice its objects with pointers, once those reach 32 MiB. 1,000 clients with 100 watchers each
// bring it to 165 MiB in use, 70 MiB of them with pointers, beside 42 MiB of code. It then takes
// 165 + 2*70 + 42 = 347 MiB on a large host. The short run stays below those 32 MiB.
func startOnSmallHost(t *testing.T, m *harness.Member, memory int64) {
	t.Helper()
	if os.Getenv(stalledClientsEnv) == "" {
		m.Start(t)
		return
	}
	prereq.Namespaces(t)
	meminfo := filepath.Join(t.TempDir(), "meminfo")
	if err := os.WriteFile(meminfo, fmt.Appendf(nil, "MemTotal: %d kB\n", memory>>10), 0o600); err != nil {
		t.Fatal(err)
	}
	// Some routes store more than so small a member's default quota.
	m.Args = append(m.Args, "--quota-backend-bytes=2147483648")
	const script = `mount --bind "$0" /proc/meminfo && exec "$@"`
	command := []string{"unshare", "-rm", "sh", "-c", script, meminfo, m.Program}
	if err := m.Exec(append(command, m.CommandArgs()...)...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Process.Kill)
	m.AwaitReady(t)
}

// runRoute connects stalled clients to one route. Meanwhile, it checks that the server still
// answers another user's requests.
func (target stalledTarget) runRoute(t *testing.T, route stalledRoute, clients int, times stallTimes) {
	const resetPeak = "5"
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", target.pid), []byte(resetPeak), 0o200); err != nil {
		t.Logf("the peak includes earlier routes: %v", err)
	}
	if target.idle != nil {
		defer harness.Eventually(t, "the work for disconnected clients ends", target.idle)
	}
	if route.extra > 0 {
		defer harness.Eventually(t, "the extra memory is returned", func() bool {
			return statusBytes(t, target.pid, "VmRSS") < target.limit-route.extra-flatGrowth
		})
		target.limit += route.extra
	}
	before := peakResidentBytes(t, target.pid)
	worked := func() bool { return true }
	if route.startCheck != nil {
		worked = route.startCheck(t)
	}
	for range clients {
		client := route.stall(t)
		defer client.Close()
	}
	var slowest time.Duration
	start := time.Now()
	level, grew := before, start
	for ; ; time.Sleep(50 * time.Millisecond) {
		began := time.Now()
		if err := target.probe(); err != nil {
			t.Fatalf("another user is not served: %v", err)
		}
		slowest = max(slowest, time.Since(began))
		if peak := peakResidentBytes(t, target.pid); peak >= level+flatGrowth {
			level, grew = peak, time.Now()
		}
		if !worked() {
			if time.Since(start) > checkTimeout {
				t.Fatal("the clients received no replies, so the route tests nothing")
			}
			continue
		}
		wait := times
		if route.generic() && level < before+genericGrowth {
			wait = genericStall
		}
		if stalled := began.Sub(start); stalled >= wait.most || stalled >= wait.least && began.Sub(grew) >= wait.flat {
			break
		}
	}
	peak := peakResidentBytes(t, target.pid)
	if target.added != nil {
		target.limit += target.added()
	}
	t.Logf("%s: peak %d of %d MiB with %d clients, slowest probe %v", route.name, peak>>20, target.limit>>20, clients, slowest.Round(time.Millisecond))
	if peak > target.limit {
		t.Error("peak memory is above the limit")
	}
}

func peakResidentBytes(t *testing.T, pid int) int64 {
	t.Helper()
	return statusBytes(t, pid, "VmHWM")
}

// statusBytes returns a size field of /proc/PID/status, in bytes.
func statusBytes(t *testing.T, pid int, field string) int64 {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(field + `:\s*(\d+) kB`).FindSubmatch(status)
	if match == nil {
		t.Fatalf("the process has ended:\n%s", status)
	}
	kib, err := strconv.ParseInt(string(match[1]), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return kib << 10
}

// stallHTTP returns a client that sends a request and reads nothing. If header has a Content-Length
// that exceeds the length of body, the client stalls while sending the request.
func stallHTTP(addr, method, target string, header http.Header, body string) func(*testing.T) io.Closer {
	var head strings.Builder
	fmt.Fprintf(&head, "%s %s HTTP/1.1\r\nHost: %s\r\n", method, target, addr)
	if body != "" && header.Get("Content-Length") == "" && header.Get("Upgrade") == "" {
		fmt.Fprintf(&head, "Content-Length: %d\r\n", len(body))
	}
	_ = header.Write(&head) // a Builder does not fail
	return stallAfter(addr, head.String()+"\r\n", body)
}

// stallAfter returns a client that sends the parts and reads nothing.
func stallAfter(addr string, parts ...string) func(*testing.T) io.Closer {
	return func(t *testing.T) io.Closer {
		t.Helper()
		conn, err := net.DialTimeout("tcp", addr, harness.WaitTimeout)
		if err != nil {
			t.Fatal(err)
		}
		// The server may close the connection at any time, so errors are expected below.
		tcp := conn.(*net.TCPConn)
		_ = tcp.SetReadBuffer(4 << 10)
		_ = tcp.SetWriteBuffer(64 << 10)
		_ = tcp.SetLinger(0)
		go func() {
			const piece = 16 << 10 // write in pieces, because WriteString copies its argument
			for _, part := range parts {
				for ; part != ""; part = part[min(piece, len(part)):] {
					if _, err := io.WriteString(conn, part[:min(piece, len(part))]); err != nil {
						return
					}
				}
			}
		}()
		return conn
	}
}
