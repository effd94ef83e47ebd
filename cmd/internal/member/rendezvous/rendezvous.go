// Package rendezvous lets members with identical settings, such as the pods of a StatefulSet, agree
// on how each of them starts. It covers what --join cannot: creating and joining a cluster with
// enrollment (enroll.go), and replacing a cluster by a recovered or restored one (recover.go).
//
// The members ask each other for their state on a port of their own (port.go), because a member
// without CA keys cannot use the peer port. A member that does not respond may have data.
package rendezvous

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/vfs"
)

// DefaultPort is the default of --join-port.
const DefaultPort = 2382

// Settings holds the flags of the same names. With the zero value, there is no rendezvous.
type Settings struct {
	Port   uint16
	Enroll bool

	RecoverCluster, RecoverMember, RecoverFrom string
}

// AddFlags defines the settings' flags on fs.
func (s *Settings) AddFlags(fs *pflag.FlagSet) {
	fs.BoolVar(&s.Enroll, "join-enroll", s.Enroll, "create or join a secure cluster with --join and --join-token-file, instead of --init and enrollment tokens; each member keeps an admin profile of its own")
	fs.Uint16Var(&s.Port, "join-port", s.Port, "`port` on which the members of --join meet for --join-enroll and --recover-cluster")
	fs.StringVar(&s.RecoverCluster, "recover-cluster", s.RecoverCluster, "replace the cluster with this `ID` once all members in --join have started with this flag; they keep their old data beside --data-dir; safe to leave set")
	fs.StringVar(&s.RecoverMember, "recover-member", s.RecoverMember, "with --recover-cluster: `name` of the member whose data the new cluster starts from")
	fs.StringVar(&s.RecoverFrom, "recover-from", s.RecoverFrom, "with --recover-cluster: start from this restored `directory` of --recover-member instead; it must be on the file system of --data-dir")
}

func (s *Settings) wanted() bool {
	return s.Enroll || s.RecoverCluster != "" || s.RecoverMember != "" || s.RecoverFrom != ""
}

// Preview checks the settings, and returns the configuration to prepare and validate before Meet.
// That is a copy if Meet may change cfg or its data directory.
func (s *Settings) Preview(cfg *server.Config) (*server.Config, error) {
	if !s.wanted() {
		return cfg, nil
	}
	if len(cfg.Join) == 0 || cfg.JoinTokenFile == "" || cfg.DataDir == "" || len(cfg.InitialAdvertisePeerURLs) == 0 || len(cfg.ListenPeerURLs) == 0 {
		return nil, errors.New("--join-enroll and --recover-cluster need --join, --join-token-file, --data-dir and --initial-advertise-peer-urls: set these flags")
	}
	if err := errors.Join(s.checkRecovery(cfg), s.checkEnrollment(cfg)); err != nil {
		return nil, err
	}
	preview := *cfg
	if s.Enroll {
		useEnrollment(&preview, !hasData(cfg))
	}
	return &preview, nil
}

// A meeting is one member's part in the rendezvous.
type meeting struct {
	Settings
	cfg  server.Config // as given
	port *port
	// cluster and last describe the log that the member started with, if --recover-cluster is set.
	// A damaged log leaves them zero, and the node reports it.
	cluster uint64
	last    wal.Position
	// secret shows that a request for a token comes from this process; see grantToken.
	secret    string
	replacing atomic.Uint64                    // see state.Replacing
	local     atomic.Pointer[server.InProcess] // set once the member is ready
}

// Meet waits until it is known how this member starts, and adjusts cfg and the data directory to
// that. The member keeps responding to the others until the caller calls leave.
func (s *Settings) Meet(ctx context.Context, cfg *server.Config) (leave func(), err error) {
	if !s.wanted() {
		return func() {}, nil
	}
	m := &meeting{Settings: *s, cfg: *cfg, secret: rand.Text()}
	if s.RecoverCluster != "" {
		m.cluster, m.last, _ = readLog(cfg.DataDir)
	}
	if err := m.listen(ctx); err != nil {
		return nil, fmt.Errorf("--join-port: %w", err)
	}
	if s.RecoverCluster != "" {
		err = m.recoverCluster(ctx)
	}
	if err == nil && s.Enroll {
		err = m.enroll(ctx, cfg)
	}
	if err != nil {
		m.port.close()
		return nil, err
	}
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		if local.WaitReady(ctx) == nil {
			m.local.Store(&local)
		}
		return nil
	})
	return m.port.close, nil
}

// ports matches what differs between repetitions of a network error.
var ports = lazyregexp.New(`:\d+`)

// await repeats step until it succeeds, and logs what it waits for. The process does not exit
// meanwhile, because an operator may need to run commands in its container.
func (m *meeting) await(ctx context.Context, what string, step func() error) error {
	backoff := retry.Jittered(100*time.Millisecond, 2*time.Second)
	for last := ""; ; {
		err := step()
		if err == nil {
			return nil
		}
		if reason := ports.ReplaceAllString(err.Error(), ""); reason != last {
			last = reason
			m.cfg.Logger.Info(what, "waits-for", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
		if !backoff.Wait(ctx) {
			return context.Cause(ctx)
		}
	}
}

// checkAlone returns an error unless no other member has data, and checkPresent succeeds.
func (m *meeting) checkAlone(peers []peer, need int) error {
	for _, p := range peers {
		if p.HasData || p.Replacing != 0 {
			return errors.Join(m.checkPresent(peers, need), fmt.Errorf("%s has data", hostOf(p.url)))
		}
	}
	return m.checkPresent(peers, need)
}

// checkPresent returns an error unless all members in --join have responded, and at least the given
// number, including this one.
func (m *meeting) checkPresent(peers []peer, need int) error {
	responded := 1
	for _, p := range peers {
		if p.err == nil {
			responded++
		} else if slices.Contains(m.cfg.Join, p.url) {
			return fmt.Errorf("%s does not respond, and may have data: %w", hostOf(p.url), p.err)
		}
	}
	if need = max(need, m.cfg.JoinExpect); responded < need {
		return fmt.Errorf("only %d of the necessary %d members have responded", responded, need)
	}
	return nil
}

func hasData(cfg *server.Config) bool { return datadir.HasMember(vfs.OS(), cfg.DataDir) }

// hostOf returns the host in a URL, or "" if the URL is invalid.
func hostOf(rawURL string) string {
	if u, err := url.Parse(rawURL); err == nil {
		return u.Hostname()
	}
	return ""
}
