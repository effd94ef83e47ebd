package ctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/sdk"
)

// findProfile sets g.profile, and returns the endpoints to use in place of those of the flags.
func (g *globals) findProfile(endpoints []string) ([]string, error) {
	if g.profileSought {
		return endpoints, nil
	}
	want := profile.Query{Choice: g.profileChoice, OwnTLS: g.access().SetsTLS() || g.insecureTransport && g.flags.Changed("insecure-transport")}
	want.Login = g.insecureTransport && (g.user != "" || g.token != "")
	if g.flags.Changed("endpoints") || g.discoveryDomain != "" {
		want.Endpoints = endpoints
	}
	if g.profileChoice == "" && g.flags.Changed("profile") {
		return nil, errEmptyProfile
	}
	p, found, err := want.Resolve()
	if err != nil {
		return nil, &failure{code: exitArgs, text: err.Error(), cause: err, hint: "no request was sent; --profile none connects without a profile"}
	}
	for name, value := range map[string]string{"user": g.user, "auth-jwt-token": g.token} {
		if p != nil && value == "" && g.flags.Changed(name) {
			return nil, &failure{code: exitArgs, text: "--" + name + " is empty", hint: "omit the flag to act as the profile's identity " + p.User()}
		}
	}
	g.profile, g.profileSought = p, true
	if len(found) > 0 {
		g.endpoints, g.profileEndpoints = found, true
	}
	return g.endpoints, nil
}

var errEmptyProfile = &failure{code: exitArgs, text: "--profile is empty", hint: "if the profile comes from a shell variable, check that the variable is set"}

// upkeepGrace is how long a command that has done its work waits for a renewal in progress.
const upkeepGrace = 500 * time.Millisecond

// An upkeep renews the profile while a command runs.
type upkeep struct {
	cancel      context.CancelFunc
	first, done chan struct{} // closed after the first pass, and at the end
}

// startUpkeep starts renewing the profile, if there is one, beside the command's own requests.
func (v *invocation) startUpkeep(ctx context.Context) {
	p, client := v.g.profile, v.client
	if p == nil {
		return
	}
	p.MarkStable(client.Conn())
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	u := &upkeep{cancel, make(chan struct{}), make(chan struct{})}
	v.upkeep = u
	go func() {
		defer close(u.done)
		_ = p.Maintain(ctx) // finishUpkeep prints the problem
		p.Follow(ctx, client.Conn())
		close(u.first)
		var steering sync.WaitGroup
		defer steering.Wait()
		steering.Go(func() {
			if v.g.profileEndpoints && retry.Sleep(ctx, v.g.commandTimeout) { // a short command keeps its connections
				p.Steer(ctx, v.cfg.Logger, client, client.Endpoints())
			}
		})
		p.Keep(ctx, v.cfg.Logger, p.PollMembers(client.Conn()))
	}()
}

// profileBinding returns nil, or a binding with which a client avoids a restored copy at one of the
// profile's endpoints for as long as the profile's cluster answers at another.
func (g *globals) profileBinding(cfg sdk.Config) *binding.Binding {
	if g.profile == nil || !g.profileEndpoints || len(cfg.Endpoints) == 1 {
		return nil
	}
	origin := binding.Origin{Identity: binding.Identity{Cluster: g.profile.ClusterID()}}
	return binding.New(binding.Config{Logger: cfg.Logger, Origin: func() binding.Origin { return origin }})
}

// finishUpkeep ends the renewal. After a successful command, which shows that the cluster is
// reachable, it allows a moment for outstanding work and warns of any problem.
func (v *invocation) finishUpkeep(ctx context.Context, succeeded bool) {
	p := v.g.profile
	if p == nil {
		return
	}
	// A deadline would count as a failed renewal, and cause a warning.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(upkeepGrace, cancel).Stop()
	if u := v.upkeep; u != nil {
		if succeeded {
			select {
			case <-u.first:
			case <-ctx.Done():
			}
		}
		u.cancel()
		<-u.done
	}
	if !succeeded {
		return
	}
	if ctx.Err() == nil && p.NeedsWork() {
		_ = p.Maintain(ctx) // Problem has the error
	}
	if err := p.Problem(); err != nil {
		v.notef("Warning: %s\n", err)
	}
}

const adviceLeftover = "if the cluster was recovered or restored, stop the members that still have the old data, " +
	"or move the profile with 'muster ctl --endpoints NEW-MEMBER profile renew'"

// enrollAdvice returns how to get a profile if the command has no credentials, and one of the
// endpoints is a member that issues them. Otherwise it returns "".
func (g *globals) enrollAdvice(ctx context.Context, endpoints ...string) string {
	if g.profile != nil || g.cert != "" || g.cacert != "" && g.user+g.token != "" {
		return ""
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	for _, e := range endpoints {
		for _, address := range exchange.Addresses([]string{strings.TrimPrefix(e, "http://")}) {
			if _, err := exchange.Probe(ctx, address); err == nil {
				return address + " is a member of a secure cluster, and the command has no profile for it: " + adviceEnroll
			}
		}
	}
	return ""
}

const adviceEnroll = "have an administrator run 'muster ctl token create --for client --name NAME --role ROLE', and pass the token to " +
	"'muster ctl enroll --enroll-file FILE'; " +
	"on the first member, the admin profile belongs to the user who ran --init, so try sudo; " + adviceNewAdmin

const adviceNewAdmin = "if no administrator has a working profile, " +
	"restart a member once with --new-admin-profile added to its flags"

const (
	adviceSudo   = "if this machine runs a member that was started with --init, run the command with sudo"
	adviceRemote = "for a secure cluster on other machines, get a profile with 'muster ctl enroll', " +
		"or start this host's agent"
)

// guessesEndpoint reports whether the command uses the default endpoint, for lack of any other.
func (g *globals) guessesEndpoint() bool {
	return g.profile == nil && g.profileChoice == "" && !g.flags.Changed("endpoints") && g.discoveryDomain == ""
}

// needsSudo reports whether a packaged member's admin profile may exist, out of this user's reach.
func needsSudo() bool {
	_, err := os.Stat(filepath.Join(profile.SystemDir, "profile.json"))
	return errors.Is(err, fs.ErrPermission)
}

// guessAdvice returns the remedies if nothing listens at the default endpoint.
func guessAdvice() string {
	advice := "nothing listens at the default endpoint, and the command has no profile: start the member, or set --endpoints; "
	if needsSudo() {
		advice += adviceSudo + "; "
	}
	return advice + adviceRemote
}

// disowned returns the cluster's refusal of the command's identity, if any. Once the certificate has
// expired, requests fail in the handshake, so their own errors look like an outage.
func (g *globals) disowned() error {
	if g.profile == nil || g.user != "" || g.token != "" {
		return nil
	}
	if problem := g.profile.Problem(); profile.IsDisowned(problem) {
		return problem
	}
	return nil
}

// completeMessage is like message, but adds the profile's last known rights to the advice to enroll
// again.
func (g *globals) completeMessage(err error) string {
	if g.profile == nil {
		return message(err)
	}
	return g.profile.FillRights(errors.New(message(err))).Error()
}

// profileAdvice returns a remedy for err that involves a profile, or "" if there is none.
func (g *globals) profileAdvice(err error) string {
	p := g.profile
	if p == nil {
		if g.cameFromSocket(err) && message(err) == rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied) {
			return adviceUnixRole
		}
		if errors.Is(err, sdk.ErrUnavailable) && g.guessesEndpoint() && needsSudo() {
			return unavailableAdvice(err, g) + "; " + adviceSudo
		}
		if errors.Is(err, sdk.ErrUnavailable) && !g.access().SetsTLS() {
			if advice := unavailableAdvice(err, g); slices.Contains([]string{adviceUnknownCA, adviceNoPlaintext, adviceNeedsCertificate}, advice) {
				return advice + "; if the cluster was started with --init, get a profile with 'muster ctl enroll'"
			} else if g.guessesEndpoint() {
				return advice + "; " + adviceRemote
			}
		}
		return ""
	}
	anonymous := g.user != "" || g.token != ""
	switch problem := p.Problem(); {
	case errors.Is(err, sdk.ErrUnauthenticated) && !anonymous:
		advice := fmt.Sprintf("the command used the identity %s from the profile in %s; with a new token, "+
			"`muster ctl enroll --enroll-file FILE --profile %s` replaces a revoked identity",
			p.User(), p.Dir(), termescape.ShellWord(profile.Name(p.Dir())))
		if slices.Contains(p.Rights().Roles, rootRole) {
			advice += "; " + adviceNewAdmin
		}
		return advice
	case errors.Is(err, sdk.ErrPermissionDenied) && !anonymous:
		return fmt.Sprintf("the identity %s lacks this permission; grant it to one of the roles that 'profile show' lists, or use another --profile", p.User())
	case errors.Is(err, sdk.ErrOtherCluster):
		return adviceLeftover
	case errors.Is(err, sdk.ErrNoLeader):
		return advice(err, g) + "; " + adviceLeftover
	case !errors.Is(err, sdk.ErrUnavailable):
		return ""
	case problem != nil:
		return problem.Error()
	}
	return fmt.Sprintf("%s; the command used the profile in %s, which --profile none ignores", unavailableAdvice(err, g), p.Dir())
}
