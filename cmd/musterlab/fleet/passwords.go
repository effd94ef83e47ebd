package fleet

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// runPasswords measures hosts that each log in as their own user.
func runPasswords(ctx context.Context, o *options) error {
	// All hosts start and restart at once, because that is the storm to be measured.
	storm := *o
	storm.restartAtOnce = o.passwordHosts
	f, err := newFleet(&storm, "passwords")
	if err != nil {
		return err
	}
	defer f.close()
	r, column := o.report, strconv.Itoa(o.passwordHosts)+" hosts"
	r.beginTable(fmt.Sprintf("Simulated hosts with passwords, of which %d are real agents; --follow=%s, tokens expire after %v", o.agents, o.follow, o.tokenTTL))
	if r.run(ctx, column, "create users", func() error { return f.startWithUsers(ctx) }) && r.run(ctx, column, "cold start", func() error { return f.coldStart(ctx) }) {
		f.runPhases(ctx, column, []phase{{"members", f.restartMembers}, {"role", f.changeRole}, {"restart", f.restartAgents}})
	}
	return nil
}

func (f *fleet) startWithUsers(ctx context.Context) error {
	if err := f.startMembers(ctx, fmt.Sprint("--auth-token-ttl=", int(f.tokenTTL.Seconds()))); err != nil {
		return err
	}
	c := f.members
	if err := c.run(ctx, "role add host", "role grant-permission host readwrite /muster/ --prefix", "role grant-permission host read /skydns/ --prefix"); err != nil {
		return err
	}
	passwordFile := func(name string) string { return filepath.Join(f.lightDir, name+".password") }
	f.credentials = func(name string) []string {
		return []string{"--endpoints=" + strings.Join(c.endpoints(), ","), "--cacert=" + c.caFile, "--user=" + name, "--password-file=" + passwordFile(name)}
	}
	err := each(ctx, span(0, f.passwordHosts), 2*len(c.list), func(host int) error {
		// Each member hashes on only half of the cores, so use them all.
		conn, err := c.admin.ConnTo(c.endpoints()[host%len(c.list)])
		if err != nil {
			return err
		}
		auth, name, password := pb.NewAuthClient(conn), hostName(host), rand.Text()
		if _, err := auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: password}); err != nil {
			return err
		}
		if _, err := auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: "host"}); err != nil {
			return err
		}
		return os.WriteFile(passwordFile(name), []byte(password), 0o600)
	})
	if err != nil {
		return err
	}
	return f.addExternal(ctx, slots(commonService, serviceSize))
}

// coldStart starts all hosts at once.
func (f *fleet) coldStart(ctx context.Context) error {
	w, err := f.measure(ctx, 10*time.Second, func() error {
		if err := f.addReal(ctx, nil); err != nil {
			return err
		}
		used := func(host int) []service { return servicesUsedBy(host, f.passwordHosts) }
		if err := f.startLight(ctx, f.passwordHosts, f.passwordHosts, used); err != nil {
			return err
		}
		return f.settle(ctx)
	})
	if err != nil {
		return err
	}
	f.report.describe(w)
	f.report.note("requests per host: %s", w.counters.describeRequests(float64(f.hosts)))
	leases, _, err := f.members.healthyLeases(ctx, 1)
	if err != nil {
		return err
	}
	all, err := f.members.admin.Leases(ctx)
	f.report.add(
		plain("cold start: time until all hosts are current", w.length.Seconds(), "s"),
		plain("cold start: password hashes", w.counters.hashes(), ""),
		plain("cold start: leases lost", w.counters.sum("etcd_debugging_server_lease_expired_total")+float64(len(all)-len(leases)), "").atMost(0).during(w),
	)
	return err
}

// restartMembers restarts the members in turn, once all tokens are older than their TTL. Hosts leave
// a member that stops, so only the later restarts show whether the first member has kept its tokens.
func (f *fleet) restartMembers(ctx context.Context) error {
	f.report.note("waiting %v for the tokens to age", f.tokenTTL)
	if err := sleep(ctx, f.tokenTTL+time.Second); err != nil {
		return err
	}
	return f.withLeases(ctx, "members restarted in turn", 0, func() (*window, error) {
		return f.measure(ctx, f.leaseWait, func() error {
			for _, m := range f.members.list {
				if err := f.members.stop(ctx, m, syscall.SIGTERM); err != nil {
					return err
				}
				if err := f.members.revive(ctx); err != nil {
					return err
				}
				if err := sleep(ctx, f.settleTime); err != nil {
					return err
				}
			}
			if err := sleep(ctx, f.leaseWait); err != nil {
				return err
			}
			return f.settle(ctx)
		})
	})
}
