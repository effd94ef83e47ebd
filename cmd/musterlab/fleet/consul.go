package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// runConsul runs one workload on Consul and then on Muster. Each has three servers and real agents,
// at which blocking queries of Consul's API follow the services. Changes are written at the servers.
func runConsul(ctx context.Context, o *options) error {
	r := o.report
	r.beginTable(fmt.Sprintf("%d real agents and 1,000 instances; Muster with TLS, users and --follow=%s, Consul without TLS and ACLs", o.agents, o.follow))
	for _, system := range []struct {
		name  string
		start func(*fleet, context.Context, *http.Client) error
	}{{"Consul", (*fleet).startConsul}, {"Muster", (*fleet).startLikeConsul}} {
		f, err := newFleet(o, "compare-"+strings.ToLower(system.name))
		if err != nil {
			return err
		}
		client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 100, DisableCompression: true}}
		f.onClose(client.CloseIdleConnections)
		started := r.run(ctx, system.name, "start", func() error {
			if err := system.start(f, ctx, client); err != nil {
				return err
			}
			if err := f.addChangingInstances(ctx); err != nil {
				return err
			}
			return errors.Join(f.settle(ctx), sleep(ctx, o.settleTime))
		})
		if started {
			for _, rate := range append([]int{0}, o.compareRates...) {
				r.run(ctx, system.name, fmt.Sprint(rate, " changes/s"), func() error { return f.compareAt(ctx, rate) })
			}
		}
		f.close()
	}
	return nil
}

func (f *fleet) compareAt(ctx context.Context, rate int) error {
	r, err := f.churn(ctx, f.churnTime, f.plan(float64(rate), f.churnTime), nil)
	if err != nil {
		return err
	}
	median, _, err := residentOf(f.real)
	if err != nil {
		return err
	}
	what := fmt.Sprint(rate, " changes/s")
	f.report.describe(r.window)
	f.report.add(
		plain(what+": CPU of all servers", r.serverCores(), "cores"),
		plain(what+": CPU of all agents", r.agents, "cores"),
		plain(what+": agent's memory, median", median, "MiB"),
	)
	if rate > 0 {
		f.reportLatency(what, r, ordinary, 0)
	}
	return nil
}

// startLikeConsul starts Muster with agents that serve Consul's API.
func (f *fleet) startLikeConsul(ctx context.Context, client *http.Client) error {
	if err := f.startEnrolling(ctx, f.agents); err != nil {
		return err
	}
	const user, password = "reader", "reads"
	passwordFile := filepath.Join(f.dir, "password")
	if err := os.WriteFile(passwordFile, []byte(password), 0o600); err != nil {
		return err
	}
	err := f.members.run(ctx, "role add "+user, "role grant-permission "+user+" read /muster/ --prefix", "user add "+user+":"+password, "user grant-role "+user+" "+user)
	if err != nil {
		return err
	}
	return f.addReal(ctx, func(a *realAgent) error {
		addrs, err := f.reserve(1)
		if err == nil {
			a.api, a.http = "http://"+addrs[0], client
			a.args = append(a.args, "--consul-listen="+addrs[0], "--default-user="+user, "--default-password-file="+passwordFile)
		}
		return err
	})
}

// startConsul starts Consul with its state on disk and the raft timing that HashiCorp recommends for
// production.
func (f *fleet) startConsul(ctx context.Context, client *http.Client) error {
	version, err := exec.CommandContext(ctx, f.consul, "version").Output()
	if err != nil {
		return fmt.Errorf("--consul: %w: pass the path of a consul binary (available from conda-forge, for example)", err)
	}
	first, _, _ := strings.Cut(string(version), "\n")
	f.report.note("%s", first)
	var join, servers []string
	for i := range 3 {
		a, gossip, err := f.newConsulAgent(fmt.Sprint("server-", i), map[string]any{"server": true, "bootstrap_expect": 3, "retry_join": slices.Clone(join)})
		if err != nil {
			return err
		}
		f.addServer(a.child)
		if err := a.start(); err != nil {
			return err
		}
		join, servers = append(join, gossip), append(servers, a.api)
	}
	err = f.servers[0].await(ctx, func(ctx context.Context) error {
		_, err := fetch(ctx, client, http.MethodGet, servers[0]+"/v1/catalog/nodes", nil) // it needs a leader
		return err
	})
	if err != nil {
		return err
	}
	f.write = func(ctx context.Context, versions truth) error {
		return each(ctx, slices.Collect(maps.Keys(versions)), 16, func(i instance) error {
			node, addr := externalHost(i)
			body, err := json.Marshal(map[string]any{"Node": node, "Address": addr, "SkipNodeUpdate": true, "Service": map[string]any{
				"Service": i.Service.String(), "ID": i.id(), "Address": addr, "Port": i.port(versions[i]), "Tags": []string{"v2"},
			}})
			if err == nil {
				_, err = fetch(ctx, client, http.MethodPut, servers[i.Slot%len(servers)]+"/v1/catalog/register", body)
			}
			return err
		})
	}
	for host := range f.agents {
		var services []map[string]any
		for _, i := range instancesOf(host, host+1) {
			s := map[string]any{"name": i.Service.String(), "id": i.id(), "address": hostAddr(host), "port": i.port(0), "tags": []string{"v2"}}
			if f.checks {
				s["check"] = map[string]string{"ttl": "24h", "status": "passing"}
			}
			services = append(services, s)
		}
		a, _, err := f.newConsulAgent(hostName(host), map[string]any{"retry_join": join, "services": services})
		if err != nil {
			return err
		}
		a.used, a.http, f.real = servicesUsedBy(host, baselineHosts), client, append(f.real, a)
	}
	f.addHosts(f.agents)
	return each(ctx, f.real, 8, func(a *realAgent) error { return a.launch(ctx) })
}

// newConsulAgent prepares a server or client that uses only loopback. It also returns the address at
// which others join it.
func (f *fleet) newConsulAgent(name string, settings map[string]any) (a *realAgent, gossip string, err error) {
	addrs, err := f.reserve(4)
	if err != nil {
		return nil, "", err
	}
	port := func(i int) int { return int(netip.MustParseAddrPort(addrs[i]).Port()) }
	maps.Copy(settings, map[string]any{
		"node_name": name, "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1", "data_dir": filepath.Join(f.dir, name), "retry_interval": "200ms",
		"ports":       map[string]int{"http": port(0), "dns": port(1), "server": port(2), "serf_lan": port(3), "serf_wan": -1, "grpc": -1},
		"performance": map[string]int{"raft_multiplier": 1}, "limits": map[string]int{"http_max_conns_per_client": 100_000, "rpc_max_conns_per_client": 100_000},
		"disable_update_check": true, "log_level": "warn",
	})
	config, err := json.Marshal(settings)
	if err != nil {
		return nil, "", err
	}
	file := filepath.Join(f.dir, name+".json")
	a = &realAgent{child: f.newChild(name, f.consul, "agent", "-config-file", file), api: "http://" + addrs[0]}
	return a, addrs[3], os.WriteFile(file, config, 0o600)
}
