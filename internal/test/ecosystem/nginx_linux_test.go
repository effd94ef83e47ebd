package ecosystem

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// The template has no check, as in the guide, so an invalid file is installed and must be replaced.
const nginxSetup = `mkdir /etc/nginx /var/lib/nginx
echo root:x:0:0::/:/bin/sh > /etc/passwd
echo root:x:0: > /etc/group
cat > /etc/nginx/nginx.conf <<'END'
user root;
pid /var/lib/nginx/pid;
error_log /var/lib/nginx/log;
events {}
http { access_log off; server { listen 80; include site.conf; } }
END
cat >> /etc/muster/agent.yaml <<'END'
templates:
  - contents: '{{config "nginx/site"}}'
    dest: /etc/nginx/site.conf
    command: nginx -e stderr -s reload
END`

const (
	startNginx   = "nginx -e stderr"
	restartNginx = "nginx -e stderr -s quit; while [ -e /var/lib/nginx/pid ]; do sleep 0.1; done; " + startNginx
)

func TestNginxSurvivesAnInvalidSetting(t *testing.T) {
	if os.Geteuid() != 0 { // prereq.Root needs other users too, which the fixture lacks
		prereq.Missing(t, "only a file of root's may name commands", "run the tests as root")
	}
	prereq.Programs(t, "nginx")
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop, hosts := p.Host("laptop"), []*cluster.Host{p.Host("h1"), p.Host("h2")}
		awaitPage := func(h *cluster.Host, want string) { h.Await("curl -fsS 127.0.0.1 | grep -x " + want) }
		publish := func(value, pause string) string {
			return fmt.Sprintf("muster ctl config publish nginx/site - --pause %s <<< '%s'", pause, value)
		}

		p.Ctl("role", "add", "nginx", "--config", "nginx/")
		p.Ctl("host-group", "grant", "fleet", "--role", "nginx")
		p.Ctl("put", "nginx/site", "return 200 one;")
		for _, h := range hosts { // h1 joins first, and so gets each offer first
			h.Stop()
			h.Run(nginxSetup + "\ntouch /etc/nginx/site.conf; " + startNginx)
			h.Start()
			awaitPage(h, "one")
			h.Run(restartNginx) // after a reload, the worker with the empty file still answers briefly
			laptop.Await("muster ctl config status nginx/site | grep " + h.Name)
		}

		stop := requestPages(t, hosts, "one")
		defer stop()
		_, err := laptop.Try(publish("retrun 200 two;", "1s"))
		if err == nil || !strings.Contains(err.Error(), "unknown directive") {
			t.Fatalf("got %v, want nginx's reason", err)
		}
		t.Log(err)
		hosts[0].Run("nginx -e stderr -t")
		if strings.Contains(hosts[1].Log(), "refused an offer") {
			t.Error("the invalid value reached the second host")
		}
		stop()

		for _, h := range hosts {
			h.Run(restartNginx)
			awaitPage(h, "one")
		}

		t.Log(laptop.Run(publish("return 200 two;", "200ms")))
		for _, h := range hosts {
			awaitPage(h, "two")
		}

		// The agent dies during an offer, and returns while the cluster is down.
		laptop.Run(publish("return 200 three;", "1m") + " > publish.log 2>&1 &")
		awaitPage(hosts[0], "three")
		hosts[0].Kill()
		laptop.Await("cat publish.log; grep -q unchanged publish.log")
		for _, m := range p.Members() {
			m.Kill()
		}
		hosts[0].Launch()
		for _, h := range hosts {
			awaitPage(h, "two")
		}
	})
}

// requestPages sends requests to the hosts until stop is called. Each must be answered with want.
func requestPages(t *testing.T, hosts []*cluster.Host, want string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}

	var requesting sync.WaitGroup
	for _, h := range hosts {
		requesting.Go(func() {
			n := 0
			for ; n == 0 || retry.Sleep(ctx, time.Millisecond); n++ {
				var page []byte
				resp, err := client.Get("http://" + h.Addr)
				if err == nil {
					page, err = io.ReadAll(resp.Body)
					resp.Body.Close()
				}
				if err != nil || string(page) != want {
					t.Errorf("%s answered %q (%v), want %q", h.Name, page, err, want)
					return
				}
			}
			t.Logf("%s answered %d requests", h.Name, n)
		})
	}

	return func() {
		cancel()
		requesting.Wait()
	}
}
