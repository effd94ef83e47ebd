package fleet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// members is a cluster of three members, set up as the documentation recommends.
type members struct {
	binary, dir string
	list        []*member
	admin       *sdk.Client
	http        *http.Client
	meter       meter
	caFile      string
	lease       int64 // of the special services' instances
}

type member struct {
	*child
	addr string
	// earlier holds the counters of the processes that have been stopped.
	earlier counters
}

// startMembers starts the fleet's cluster. Each member gets the given flags.
func (f *fleet) startMembers(ctx context.Context, flags ...string) error {
	c := &members{binary: f.muster, dir: f.dir, meter: meter{requests: map[string]float64{}}}
	f.members = c
	for i := range 3 {
		addrs, err := f.reserve(2)
		if err != nil {
			return err
		}
		name := fmt.Sprint("member-", i)
		m := &member{addr: addrs[0], earlier: counters{}, child: f.newChild(name, slices.Concat([]string{
			f.muster, "server", "--name=" + name, "--data-dir=" + filepath.Join(f.dir, name), "--dns-listen=", "--enable-pprof", "--log-level=warn",
			"--listen-client-urls=https://" + addrs[0], "--listen-peer-urls=https://" + addrs[1],
		}, flags)...)}
		m.pprof = "https://" + m.addr
		if i == 0 {
			m.args = append(m.args, "--init="+m.addr)
		} else {
			token, err := c.token(ctx, name, "--for=member")
			if err != nil {
				return err
			}
			m.args = append(m.args, "--enroll-file="+token)
		}
		c.list = append(c.list, m)
		f.addServer(m.child)
		if err := m.start(); err != nil {
			return err
		}
		if i == 0 {
			if err := m.await(ctx, func(context.Context) error { return c.connect(ctx) }); err != nil {
				return err
			}
			f.onClose(func() { c.admin.Close(); c.http.CloseIdleConnections() })
		}
		if err := c.awaitReady(ctx, m); err != nil {
			return err
		}
	}
	f.http, f.write = c.http, c.register
	if err := c.admin.SetEndpoints(c.endpoints()...); err != nil {
		return err
	}
	return poll(ctx, startTimeout, 100*time.Millisecond, func(ctx context.Context) error {
		list, err := c.admin.MemberList(ctx)
		if err != nil || len(list) < 3 || slices.ContainsFunc(list, func(m sdk.Member) bool { return m.Learner }) {
			return errors.Join(errors.New("there are not three voters"), err)
		}
		lease, err := c.admin.Grant(ctx, 24*time.Hour)
		c.lease = lease.ID
		return err
	})
}

// connect opens the clients with the admin profile, which the first member writes.
func (c *members) connect(ctx context.Context) error {
	p, err := profile.Open(filepath.Join(c.dir, ".config", "muster", "profiles", profile.Default)) //nolint:contextcheck // it only reads files
	if err != nil {
		return err
	}
	config, err := p.TLSConfig()
	if err != nil {
		return err
	}
	c.caFile, _, _ = p.Files()
	c.http = &http.Client{Transport: &http.Transport{
		TLSClientConfig: config.Clone(),
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return c.meter.dial(ctx, addr) },
	}}
	metered := clientinfo.Options{Dial: []grpc.DialOption{grpc.WithStatsHandler(&c.meter)}}
	c.admin, err = sdk.Open(ctx, sdk.Config{Internal: metered, Endpoints: c.endpoints(), TLS: config, Dial: c.meter.dial, Timeout: time.Minute})
	return err
}

func (c *members) awaitReady(ctx context.Context, m *member) error {
	return m.await(ctx, func(ctx context.Context) error {
		_, err := fetch(ctx, c.http, http.MethodGet, "https://"+m.addr+"/health", nil)
		return err
	})
}

func (c *members) endpoints() (list []string) {
	for _, m := range c.list {
		list = append(list, "https://"+m.addr)
	}
	return list
}

// ctl runs `muster ctl` as the administrator.
func (c *members) ctl(ctx context.Context, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, c.binary, append([]string{"ctl", "--command-timeout=1m"}, args...)...)
	var stderr bytes.Buffer
	cmd.Env, cmd.Stderr = append(environ(c.dir), "MUSTERCTL_PROFILE="+profile.Default), &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("ctl %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// run runs several commands of `muster ctl`, whose arguments are separated by spaces.
func (c *members) run(ctx context.Context, commands ...string) error {
	for _, command := range commands {
		if _, err := c.ctl(ctx, strings.Fields(command)...); err != nil {
			return err
		}
	}
	return nil
}

// token creates an enrollment token, and returns the file that holds it.
func (c *members) token(ctx context.Context, name string, flags ...string) (string, error) {
	token, err := c.ctl(ctx, append([]string{"token", "create", "--ttl=24h"}, flags...)...)
	if err != nil {
		return "", err
	}
	file := filepath.Join(c.dir, name+".token")
	return file, os.WriteFile(file, token, 0o600)
}

// register registers or changes instances that no agent maintains.
func (c *members) register(ctx context.Context, versions truth) error {
	var list []registry.Registration
	for i, version := range versions {
		list = append(list, registrationOf(i, version))
	}
	return registry.New(registry.Config{Store: c.admin}).Register(ctx, c.lease, list...)
}

func registrationOf(i instance, version int) registry.Registration {
	node, addr := externalHost(i)
	return registry.Registration{Instance: registry.Instance{
		Svc: i.Service.String(), ID: i.id(), Node: node, Tags: []string{"v2"},
		Endpoints: []registry.Endpoint{{Name: "http", Addr: addr, Port: uint32(i.port(version))}},
	}}
}

// imitateAgent adds the fields that an agent would have set.
func imitateAgent(r *registry.Registration, started time.Time, checks bool) {
	r.Instance.Owner, r.Instance.Epoch, r.Instance.Source = r.Instance.Node, uint64(started.UnixMilli()), "flags"
	if checks {
		r.Health = &registry.Health{
			Status: registry.StatusPassing, SinceUnixMS: started.UnixMilli(),
			Checks: map[string]registry.Status{"ttl": registry.StatusPassing},
		}
	}
}

// externalHost returns the node and address of an instance that no agent maintains.
func externalHost(i instance) (node, addr string) {
	if host := i.host(); host >= 0 {
		return hostName(host), hostAddr(host)
	}
	return "external-" + strconv.Itoa(i.Slot), fmt.Sprintf("10.2.%d.%d", i.Slot/250, 1+i.Slot%250)
}

func (c *members) leader(ctx context.Context) (*member, error) {
	for _, m := range c.list {
		if now, err := c.scrape(ctx, m); err == nil && now.sum("etcd_server_is_leader") == 1 {
			return m, nil
		}
	}
	return nil, errors.New("there is no leader")
}

// stop stops a member and keeps its counters.
func (c *members) stop(ctx context.Context, m *member, signal syscall.Signal) error {
	last, err := c.scrape(ctx, m)
	m.earlier.addTotals(last)
	m.stop(signal)
	return err
}

// revive starts the members that are not running.
func (c *members) revive(ctx context.Context) error {
	for _, m := range c.list {
		if m.pid() != 0 {
			continue
		}
		if err := m.start(); err != nil {
			return err
		}
		if err := c.awaitReady(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

func (c *members) scrape(ctx context.Context, m *member) (counters, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	b, err := fetch(ctx, c.http, http.MethodGet, "https://"+m.addr+"/metrics", nil)
	return parseCounters(string(b)), err
}

// totals returns the sums of all members' counters, across restarts and without the driver's traffic.
func (c *members) totals(ctx context.Context) (counters, error) {
	// A page of metrics counts the request for it, but not its own bytes.
	sum := counters{sentMetric: -float64(c.meter.received.Load())}
	for _, m := range c.list {
		sum.addTotals(m.earlier)
		if m.pid() == 0 {
			continue
		}
		now, err := c.scrape(ctx, m)
		if err != nil {
			return nil, err
		}
		sum.addTotals(now)
	}
	sum[receivedMetric] -= float64(c.meter.sent.Load())
	c.meter.deductRequests(sum)
	return sum, nil
}

// compact discards all history, and reports whether there was any.
func (c *members) compact(ctx context.Context) (bool, error) {
	r, err := c.admin.Get(ctx, "bench")
	if err == nil {
		err = c.admin.Compact(ctx, r.Header.Revision)
	}
	if errors.Is(err, sdk.ErrCompacted) {
		return false, nil
	}
	return true, err
}

// fetch makes an HTTP request, and returns the body of a successful response.
func fetch(ctx context.Context, client *http.Client, method, url string, body []byte) ([]byte, error) {
	b, _, err := fetchWithHeader(ctx, client, method, url, body)
	return b, err
}

func fetchWithHeader(ctx context.Context, client *http.Client, method, url string, body []byte) ([]byte, http.Header, error) {
	q, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	r, err := client.Do(q)
	if err != nil {
		return nil, nil, err
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err == nil && r.StatusCode != http.StatusOK {
		return nil, nil, fmt.Errorf("%s %s: %s: %.200s", method, url, r.Status, bytes.TrimSpace(b))
	}
	return b, r.Header, err
}
