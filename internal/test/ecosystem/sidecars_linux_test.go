package ecosystem

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// shopApp is a WSGI program that answers with its host's name and its version. A request for /slow
// creates the file "began", and is answered once the file "finish" exists.
const shopApp = `import os, socket, time
VERSION = open("version").read().strip()

def app(environ, start_response):
    if environ["PATH_INFO"] == "/slow":
        open("began", "w").close()
        while not os.path.exists("finish"):
            time.sleep(0.05)
    start_response("200 OK", [])
    return [f"{socket.gethostname()} {VERSION}".encode()]
`

func TestReplacingSidecarsLosesNoRequest(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "gunicorn", "haproxy", "curl")
	cluster.WithProduction(t, func(p *cluster.Production) {
		m1 := p.Host("m1")
		m1.Stop()
		m1.Configure("MUSTER_DNS_LISTEN=0.0.0.0:8600")
		m1.Start()
		hosts := startShops(t, p)

		config := strings.NewReplacer("127.0.0.1:8000", ":8000", "web", "shop").
			Replace(snippet(t, "HAProxy", "127.0.0.1:8600", "8600"))
		write(t, m1.Path("home"), "haproxy.cfg", config)
		m1.Run("haproxy -D -n 100 -f haproxy.cfg")
		m1.Await("curl -fsS localhost:8000")

		const url = "http://shop.svc.muster.internal"
		srv := &srvClient{server: m1.Addr + ":8600", cache: map[dns.Question]cachedAnswer{}}
		callers := []*caller{
			startCaller(t, "the SRV client", url, &http.Transport{DisableKeepAlives: true, DialContext: srv.dial}),
			startCaller(t, "HAProxy", "http://"+m1.Addr+":8000", &http.Transport{DisableKeepAlives: true}),
			startCaller(t, "the Go balancer", url, openBalancer(t, p.Config()).Transport(&http.Transport{})),
		}
		awaitVersion := func(version string, hosts ...*cluster.Host) {
			for _, c := range callers {
				for _, h := range hosts {
					c.await(t, h.Name+" "+version)
				}
			}
		}
		awaitVersion("1", hosts...)

		for _, h := range hosts {
			h.Stop()
			h.Run("echo 2 > version")
			h.Start()
			m1.Await("dig @127.0.0.1 -p 8600 +short shop.svc.muster.internal | grep -x " + h.Addr)
		}
		awaitVersion("2", hosts...)

		// The slow request is still running in an old worker when a new one answers.
		h := hosts[0]
		h.Run("echo 3 > version; curl -sS localhost:8080/slow > slow 2>&1 &")
		h.Await("test -e began")
		h.Signal(syscall.SIGHUP)
		awaitVersion("3", h)
		h.Run("touch finish")
		if got := h.Await("grep . slow"); got != h.Name+" 2\n" {
			t.Errorf("the request that ran through the reload got %q", got)
		}

		for _, c := range callers {
			c.stop()
		}
	})
}

// startShops runs gunicorn under a sidecar with default settings, on three hosts without an agent.
func startShops(t *testing.T, p *cluster.Production) (hosts []*cluster.Host) {
	t.Helper()
	p.Ctl("host-group", "grant", "fleet", "--services", "shop")
	for i := 1; i <= 3; i++ {
		h := p.AddHost(fmt.Sprint("s", i), fmt.Sprint("10.0.0.", 30+i))
		if err := os.WriteFile(h.Path("home/shop.py"), []byte(shopApp), 0o600); err != nil {
			t.Fatal(err)
		}
		h.Run("echo 1 > version")

		// Gunicorn 20.1 logs a worker's end in a signal handler, and can hang if that interrupts another line.
		const gunicorn = "gunicorn --log-level error --bind 0.0.0.0:8080 --workers 2 shop:app"
		token := p.Ctl("token", "create", "--for", "agent", "--group", "fleet")
		h.SetUnit("MUSTER_ENROLL_TOKEN="+token+" exec muster registrar run --name shop --port http=8080 "+
			"--check http:/ -- "+gunicorn, "curl -fsS localhost:8080")
		h.Start()
		hosts = append(hosts, h)
	}
	return hosts
}

func openBalancer(t *testing.T, cfg sdk.Config) *balance.Balancer {
	t.Helper()
	client, err := sdk.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })

	b, err := balance.Open(t.Context(), balance.Config{Client: client})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b
}

// A caller sends requests until it is stopped. Each failed request fails the test.
type caller struct {
	name    string
	answers sync.Map // the set of response bodies
	stop    func()
}

func startCaller(t *testing.T, name, url string, transport http.RoundTripper) *caller {
	t.Helper()
	client := &http.Client{Transport: transport, Timeout: time.Minute}
	ctx, cancel := context.WithCancel(t.Context())
	var calling sync.WaitGroup
	c := &caller{name: name, stop: func() {
		cancel()
		calling.Wait()
		client.CloseIdleConnections()
	}}
	t.Cleanup(c.stop)

	calling.Go(func() {
		var sent, lost int
		for ; retry.Sleep(ctx, 20*time.Millisecond); sent++ {
			body, err := post(context.WithoutCancel(ctx), client, url)
			if err != nil {
				lost++
				t.Errorf("%s: %v", name, err)
			}
			c.answers.Store(body, true)
		}
		t.Logf("%s lost %d of %d requests", name, lost, sent)
	})
	return c
}

func (c *caller) await(t *testing.T, answer string) {
	t.Helper()
	waitUntil(t, time.Minute, c.name+" gets "+strconv.Quote(answer), func() bool {
		_, ok := c.answers.Load(answer)
		return ok
	})
}

// post sends a request that no client repeats once a server may have received it.
func post(ctx context.Context, client *http.Client, url string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return "", err
	}
	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %s", resp.Status)
	}
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// An srvClient keeps each DNS answer for its whole TTL, and ignores additional records.
type srvClient struct {
	server string

	mu    sync.Mutex
	cache map[dns.Question]cachedAnswer
}

type cachedAnswer struct {
	records []dns.RR
	expires time.Time
}

// dial connects to one instance of the service that addr names, and tries no other.
func (c *srvClient) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	service, _, _ := strings.Cut(addr, ":")
	srv, err := pickRecord[*dns.SRV](ctx, c, "_http._tcp."+service+".", dns.TypeSRV)
	if err != nil {
		return nil, err
	}
	a, err := pickRecord[*dns.A](ctx, c, srv.Target, dns.TypeA)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(a.A.String(), fmt.Sprint(srv.Port)))
}

// pickRecord returns a random record of the answer to a question.
func pickRecord[T dns.RR](ctx context.Context, c *srvClient, name string, qtype uint16) (record T, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	query := new(dns.Msg).SetQuestion(name, qtype)
	answer := c.cache[query.Question[0]]
	if time.Now().After(answer.expires) {
		reply, _, err := (&dns.Client{Timeout: startTimeout}).ExchangeContext(ctx, query, c.server)
		if err != nil {
			return record, err
		}
		if len(reply.Answer) == 0 {
			return record, fmt.Errorf("%s has no %s record", name, dns.TypeToString[qtype])
		}
		ttl := time.Duration(reply.Answer[0].Header().Ttl) * time.Second
		answer = cachedAnswer{reply.Answer, time.Now().Add(ttl)}
		c.cache[query.Question[0]] = answer
	}
	return answer.records[rand.N(len(answer.records))].(T), nil
}
