package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/internal/identity/manualcert"
	"github.com/musterhq/muster/internal/process/config"
)

func (s *Server) newUsers() (*authn.Users, error) {
	users, err := authn.NewUsers(authn.Config{
		State:     func() *auth.State { return s.node.View().Auth },
		Index:     func() uint64 { return s.node.View().Index },
		CatchUp:   func(ctx context.Context) error { return s.node.ReadBarrier(ctx) },
		Token:     s.cfg.AuthToken,
		SimpleTTL: time.Duration(s.cfg.AuthTokenTTL) * time.Second,

		CurrentAt: s.clock.currentAt, LatestStamp: s.clock.latestStamp, ClockSkew: s.clock.skew,
		Withdrawn: func(v *manualcert.Validity) bool { return s.ids.client != nil && s.ids.client.Withdrawn(v) },
	})
	if err != nil {
		return nil, config.Invalid(fmt.Errorf("--auth-token: %w", err))
	}
	return users, nil
}

// maxRequestBytes returns the maximum request size, from which the message size limits are derived.
// The message size limits are fixed at startup. They do not follow later changes to the cluster's
// maximum request size.
func (s *Server) maxRequestBytes() int {
	return max(int(s.cfg.MaxRequestBytes), int(s.node.View().Settings.MaxRequestBytes))
}

func (s *Server) rpcConfig(registry *prometheus.Registry) v3rpc.Config {
	maxRequest := s.maxRequestBytes()
	var traces trace.TracerProvider
	if s.traces != nil {
		traces = s.traces.Provider()
	}
	return v3rpc.Config{
		Traces:     traces,
		Node:       s.node,
		Journal:    &s.insight.Journal,
		History:    s.insight.History,
		ReadLog:    s.node.ReadLog,
		Budget:     s.budget,
		Crowded:    s.insight.ExcusesSilence,
		Stuck:      s.node.Stuck,
		OnLongWork: s.cfg.OnLongWork,
		Authorizer: s.accessControl,
		Users:      s.users,
		ClusterID:  s.node.ClusterID(), MemberID: s.node.ID(),
		Watch: v3rpc.NewWatchServer(v3rpc.WatchConfig{
			Hub: s.node.Hub(), ClusterID: s.node.ClusterID(), MemberID: s.node.ID(), Term: s.node.Term, View: s.node.View,
			ProgressInterval: s.cfg.WatchProgressNotifyInterval,
			MaxFragmentBytes: maxRequest + 512<<10,
			Logger:           s.log,
		}),
		Services: append(slices.Clip(s.cfg.Services), s.issuer.Register),
		Version:  EtcdVersion, StorageVersion: storageVersion,
		MaxMessageBytes:      maxRequest + 512<<10,
		MaxConcurrentStreams: s.cfg.MaxConcurrentStreams,
		CompactsOnDemand:     s.compactsOnDemand,
		Encrypted:            slices.ContainsFunc(s.cfg.ListenClientURLs, isTLS),
		KeepaliveMinTime:     cmp.Or(s.cfg.KeepaliveMinTime, 1),
		KeepaliveInterval:    cmp.Or(s.cfg.KeepaliveInterval, math.MaxInt64),
		KeepaliveTimeout:     cmp.Or(s.cfg.KeepaliveTimeout, math.MaxInt64),
		Room:                 s.node.Room,
		Tickets:              s.tickets,
		EnrollmentTokens:     s.issuer,
		Passwords:            s.passwords,
		ElectionTimeout:      s.cfg.ElectionTimeout,
		WarnAfter:            s.cfg.WarningUnaryRequestDuration,
		LatencyHistogram:     s.cfg.Metrics == "extensive",
		Registerer:           registry,
		Logger:               s.log,
	}
}
