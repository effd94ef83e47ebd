package clients

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A staleFault is what a countingRelay does with the next bytes of an old connection, instead of
// passing them on. It reports whether the connection stays open.
type staleFault func(client, server net.Conn, data []byte) bool

// A countingRelay passes connections on to a member, and counts them.
type countingRelay struct {
	opened, open atomic.Int32
	fault        atomic.Pointer[staleFault] // a change applies to the connections that exist
	refusing     atomic.Bool                // whether it refuses OPTIONS *, as some proxies do
	refused      atomic.Int32
}

func (r *countingRelay) serve(lis net.Listener, member string) {
	for {
		client, err := lis.Accept()
		if err != nil {
			return
		}
		r.opened.Add(1)
		r.open.Add(1)
		go r.pass(client, member, r.fault.Load())
	}
}

func (r *countingRelay) pass(client net.Conn, member string, earlier *staleFault) {
	defer r.open.Add(-1)
	defer client.Close()
	server, err := net.Dial("tcp", member)
	if err != nil {
		return
	}
	defer server.Close()
	go func() {
		_, _ = io.Copy(client, server) // either side may close
		client.Close()
	}()
	for buf := make([]byte, 4096); ; {
		n, err := client.Read(buf)
		if err != nil {
			return
		}
		if r.refusing.Load() && bytes.HasPrefix(buf[:n], []byte("OPTIONS *")) {
			r.refused.Add(1)
			_, _ = io.WriteString(client, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n") // it may have left
			return
		}
		if fault := r.fault.Load(); fault != earlier {
			if !(*fault)(client, server, buf[:n]) {
				return
			}
		} else if _, err := server.Write(buf[:n]); err != nil {
			return
		}
	}
}

// A callScript is a program in testdata/apps that makes calls on request, through a relay.
type callScript struct {
	*testing.T
	*countingRelay
	member  *cluster.Server
	program *cluster.Daemon
	control net.Conn
}

// forEachCallScript runs test for each language and scheme. The program must neither leak
// a socket nor repeat a call.
func forEachCallScript(t *testing.T, schemes []string, test func(c callScript, language string)) {
	for language, file := range map[string]string{"python3": "calls.py", "node": "calls.mjs"} {
		for _, scheme := range schemes {
			t.Run(language+"/"+scheme, func(t *testing.T) {
				slot.Parallel(t)
				prereq.Programs(t, language)
				c := startCallScript(t, scheme, language, "testdata/apps/"+file)
				test(c, language)

				// An idle connection would keep Node running for 30 s.
				c.control.Close()
				state, log := c.program.Wait(t, 20*time.Second), c.program.Log()
				if !state.Success() || strings.Contains(log, "Warning") || strings.Contains(log, "trying again") {
					t.Errorf("the program ended with %v: %s", state, log)
				}
			})
		}
	}
}

func startCallScript(t *testing.T, scheme string, command ...string) callScript {
	c := callScript{T: t, countingRelay: new(countingRelay)}
	c.member = cluster.NewServer(t, harness.Muster, cluster.Loopback, "m1")
	c.member.Start(t)
	listen := func(network, addr string) net.Listener {
		lis := harness.Must[net.Listener](t)(net.Listen(network, addr))
		t.Cleanup(func() { lis.Close() })
		return lis
	}

	h := &scriptHost{T: t}
	h.env = []string{
		"PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=" + harness.Must[string](t)(filepath.Abs("../../../../sdk/python")),
	}
	lis := listen("tcp", "127.0.0.1:0")
	url := scheme + "://" + lis.Addr().String()
	switch scheme {
	case "https":
		pki := cluster.NewPKI(t, "m1")
		cert, key := pki.Path("m1", "server.crt"), pki.Path("m1", "server.key")
		pair := harness.Must[tls.Certificate](t)(tls.LoadX509KeyPair(cert, key))
		lis = tls.NewListener(lis, &tls.Config{Certificates: []tls.Certificate{pair}})
		h.env = append(h.env, "MUSTERCTL_CACERT="+pki.Path("ca.crt"))
	case "unix":
		//nolint:usetesting // a test's name may be too long for a socket
		dir := harness.Must[string](t)(os.MkdirTemp("", ""))
		t.Cleanup(func() { os.RemoveAll(dir) })
		lis, url = listen("unix", dir+"/http"), "unix:"+dir+"/http"
	}
	go c.serve(lis, c.member.Client)

	control := listen("tcp", "127.0.0.1:0").(*net.TCPListener)
	c.program = h.start(url, append(command, strconv.Itoa(control.Addr().(*net.TCPAddr).Port))...)
	if err := control.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	c.control = harness.Must[net.Conn](t)(control.Accept())
	t.Cleanup(func() { c.control.Close() })
	return c
}

// call makes the program repeat a call, and returns the number of connections that it opened.
func (c callScript) call(name string, count int) int {
	c.Helper()
	before := c.opened.Load()
	if err := c.control.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		c.Fatal(err)
	}
	harness.Must[int](c.T)(fmt.Fprintln(c.control, name, count))
	if _, err := c.control.Read(make([]byte, 1)); err != nil {
		c.Fatalf("%s failed: %v", name, err)
	}
	return int(c.opened.Load() - before)
}

// post returns the member's response to a request.
func (c callScript) post(path, body string) string {
	url, content := c.member.URL(c.member.Client)+path, strings.NewReader(body)
	request := harness.Must[*http.Request](c.T)(http.NewRequestWithContext(c.Context(), http.MethodPost, url, content))
	request.Close = true
	response := harness.Must[*http.Response](c.T)(http.DefaultClient.Do(request))
	defer response.Body.Close()
	return string(harness.Must[[]byte](c.T)(io.ReadAll(response.Body)))
}

func TestScriptsReuseConnections(t *testing.T) {
	slot.Parallel(t)
	forEachCallScript(t, []string{"http", "https", "unix"}, func(c callScript, language string) {
		opened := 0
		for _, name := range []string{"put", "publish", "lookup", "write", "grant", "lock"} {
			opened += c.call(name, 10)
		}
		if opened > 4 { // a stall of 1 s replaces a connection
			c.Errorf("60 calls opened %d connections, want 1", opened)
		}
		// Over TLS, each worker has its own CA and connection.
		if opened := c.call("work", 3); opened > 5 {
			c.Errorf("12 requests of 3 workers opened %d connections, want at most 3", opened)
		}
		if language == "python3" {
			if opened := c.call("fork", 3) + c.call("put", 1); opened < 3 {
				c.Errorf("3 children opened %d connections, want one each", opened)
			}
		}

		c.call("burst", 1)
		cluster.Eventually(c.T, 10*time.Second, 10*time.Millisecond, "at most 16 connections stay open", func() bool {
			return c.open.Load() <= 16
		})

		c.refusing.Store(true)
		c.call("grant", 10)
		if c.refused.Load() > 2 {
			c.Errorf("a proxy had to refuse %d probes, want 2", c.refused.Load())
		}
	})
}

func TestScriptsWriteExactlyOnceDespiteAStaleConnection(t *testing.T) {
	slot.Parallel(t)
	faults := map[string]staleFault{
		"closed as the request arrives": func(_, _ net.Conn, _ []byte) bool { return false },
		"timed out with a response": func(client, _ net.Conn, _ []byte) bool {
			_, _ = io.WriteString(client, "HTTP/1.1 408 Request Timeout\r\n\r\n") // it may have left
			return false
		},
		"stopped after a proxy's 100 Continue": func(client, _ net.Conn, data []byte) bool {
			if bytes.Contains(data, []byte("100-continue")) {
				_, _ = io.WriteString(client, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 502 Error\r\n\r\n") // likewise
			}
			return false
		},
		// The member gets the bytes, but the program gets no response, as with a frozen member.
		"silent": func(_, server net.Conn, data []byte) bool {
			if late, err := net.Dial("tcp", server.RemoteAddr().String()); err == nil {
				defer late.Close()
				_, _ = late.Write(data)           // a failure makes it a connection that a firewall has forgotten
				_, _ = late.Read(make([]byte, 1)) // likewise
			}
			return true
		},
	}
	forEachCallScript(t, []string{"http", "unix"}, func(c callScript, _ string) {
		writes := 0
		for name, fault := range faults {
			c.Log(name)
			for _, call := range []string{"publish", "grant"} {
				c.call(call, 2)
				c.fault.Store(new(fault))
				c.call(call, 1)
			}
			writes += 3
		}
		c.member.Kill()
		c.member.Start(c.T)
		c.call("publish", 1)

		if got := c.post("/v3/lease/leases", "{}"); strings.Count(got, `"ID"`) != writes {
			c.Errorf("the leases are %s, want %d", got, writes)
		}
		if got := c.post("/v1/topics/news", "last"); !strings.Contains(got, fmt.Sprintf(`"seq":%d}`, writes+2)) {
			c.Errorf("the next message is %s, want it to follow %d others", got, writes+1)
		}
	})
}
