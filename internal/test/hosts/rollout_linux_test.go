package hosts

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/base/retry"
)

// slowWeb needs 10 s to start.
const slowWeb = `#!/bin/sh
sleep 10
exec busybox httpd -f -p 8080 -h /srv`

func TestRestartingThreeHostsInTurnLosesNoRequest(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		machines := []*machine{m, bootMachine(t, m.Production, 4), bootMachine(t, m.Production, 5)}
		for _, h := range machines {
			h.install()
			h.prepareSidecar(slowWeb)
			h.addUnit("web", h.sidecarUnit())
		}
		m.Ctl("service", "wait", "web", "--count", "3")

		h2 := m.Host("h2")
		h2.Stop()
		h2.Configure("MUSTER_DNS_LISTEN=" + h2.Addr + ":8600")
		h2.Start()
		h2.Await("test $(dig @" + h2.Addr + " -p 8600 +short web.svc.muster.internal | grep -c '^10.0.0.1[345]$') = 3")

		stop := startRequests(t.Context(), h2.Addr+":8600")
		for _, h := range machines {
			h.run("systemctl restart web")
			m.Ctl("service", "wait", "web", "--node", h.name, "--timeout", "1ms") // it is already healthy
		}
		sent, lost := stop()

		t.Logf("lost %d of %d requests", len(lost), sent)
		if sent == 0 || len(lost) > 0 {
			t.Errorf("lost requests: %v", errors.Join(lost...))
		}
	})
}

// startRequests keeps sending requests to web, without retries. Like a resolver, it uses each DNS
// answer until that expires.
func startRequests(ctx context.Context, resolver string) (stop func() (sent int, lost []error)) {
	running, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var sent int
	var lost []error
	wg.Go(func() {
		question := new(dns.Msg).SetQuestion("web.svc.muster.internal.", dns.TypeA)
		var answer []dns.RR
		var expiry time.Time
		for ; retry.Sleep(running, 50*time.Millisecond); sent++ {
			if asked := time.Now(); asked.After(expiry) {
				reply, err := dns.ExchangeContext(ctx, question, resolver)
				if err != nil || len(reply.Answer) == 0 {
					lost = append(lost, errors.Join(errors.New("web has no address"), err))
					continue
				}
				answer, expiry = reply.Answer, asked.Add(time.Duration(reply.Answer[0].Header().Ttl)*time.Second)
			}
			if err := fetchIndex(ctx, dns.Field(answer[rand.N(len(answer))], 1)); err != nil {
				lost = append(lost, err)
			}
		}
	})

	return func() (int, []error) {
		cancel()
		wg.Wait()
		return sent, lost
	}
}

func fetchIndex(ctx context.Context, addr string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(addr, "8080"), nil)
	if err != nil {
		return err
	}
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err == nil && string(body) != "backend\n" {
		return fmt.Errorf("%s answered %s: %q", addr, resp.Status, body)
	}
	return err
}

func TestAnOutageNeitherKillsASidecarsProgramNorHangsTheBoot(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		m.addUnit("web", m.prepareSidecarWithoutAgent(sidecarWeb)+"TimeoutStartSec=10")
		m.run("systemctl stop web")
		for _, member := range m.Members() {
			member.Stop()
		}

		m.run("systemctl start --no-block web; sleep 15; curl -fsS localhost:8080") // beyond the timeout
		status := m.run("systemctl show -p SubState,NRestarts,StatusText web") + "\n"
		for _, want := range []string{"SubState=start\n", "NRestarts=0\n", "StatusText=waiting for the cluster"} {
			if !strings.Contains(status, want) {
				t.Errorf("the unit lacks %q:\n%s", want, status)
			}
		}

		m.kill()
		m.boot()
		m.run("systemctl is-active web; curl -fsS localhost:8080")
		for _, member := range m.Members() {
			member.Launch()
		}
		m.awaitAnswer("web", hostAddr)
		m.eventually(`test -z "$(systemctl show -P StatusText web)"`)
	})
}

// lateWeb serves at once, but reports its readiness only once the file /srv/warm exists.
const lateWeb = `#!/bin/sh
busybox httpd -f -p 8080 -h /srv &
until [ -e /srv/warm ]; do sleep 0.1; done
systemd-notify --ready
wait`

func TestOtherTypesOfUnitDoNotWaitForTheSidecar(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		m.prepareSidecar(lateWeb)

		const notifying = "Type=notify\nNotifyAccess=all"
		m.add("/etc/systemd/system/web.service", m.sidecarUnit("Type=notify", notifying))
		m.checkProgramDecidesReadiness("systemctl")

		// A user's unit of the same name must not be mistaken for the system's.
		m.run("sed -i /NotifyAccess/d /etc/systemd/system/web.service; systemctl daemon-reload")
		m.add("/etc/systemd/user/web.service", m.sidecarUnit("Type=notify", notifying, "User=www-data", ""))
		m.run("systemctl start user@$(id -u www-data)")
		m.checkProgramDecidesReadiness("sudo -u www-data XDG_RUNTIME_DIR=/run/user/$(id -u www-data) systemctl --user")

		m.addUnit("standby", m.sidecarUnit("Type=notify", "Type=exec", "http:/", "http:/absent"))
		m.Host("laptop").Await("muster ctl service wait web --node h3 --timeout 1s 2>&1 | grep 'Error: .*404'")
		m.run("systemctl is-active standby")
	})
}

// checkProgramDecidesReadiness starts and stops the unit of lateWeb with the given command.
func (m *machine) checkProgramDecidesReadiness(systemctl string) {
	m.run(systemctl + " start --no-block web")
	m.awaitAnswer("web", hostAddr)
	m.run("sleep 2; " + systemctl + " is-active web | grep activating; touch /srv/warm")
	m.eventually(systemctl + " is-active web")
	m.run(systemctl + " stop web; rm /srv/warm")
	m.awaitAnswer("web", "")
}
