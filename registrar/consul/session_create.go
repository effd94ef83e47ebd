package consul

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/sdk"
)

// Consul's limits and defaults for sessions.
const (
	minSessionTTL    = 10 * time.Second
	maxSessionTTL    = 24 * time.Hour
	defaultLockDelay = 15 * time.Second
	// minLockNanos is the smallest lock delay that is taken as nanoseconds, rather than as seconds.
	minLockNanos = 1000
)

// publishTimeout is how long the creation of a session waits for a check of this agent to reach the
// cluster. A client may have registered or updated the check just before.
const publishTimeout = time.Second

// refuseSession returns an error for invalid settings. Consul answers 500, and clients such as
// Patroni match the text.
func refuseSession(format string, args ...any) error {
	return statusError(http.StatusInternalServerError, format, args...)
}

// parseSession returns the session that the body of a request describes, and its TTL. node is the
// default for the session's node.
func parseSession(body []byte, node string) (s consulstate.Session, ttl time.Duration, err error) {
	in := struct {
		Name, Node, Behavior, TTL string
		LockDelay                 any
		Checks, NodeChecks        []string
		ServiceChecks             []sessionCheck
	}{Node: node, Checks: []string{consulnode.Serf}, NodeChecks: []string{consulnode.Serf}}
	if len(bytes.TrimSpace(body)) > 0 {
		err = json.NewDecoder(bytes.NewReader(body)).Decode(&in)
	}
	s = consulstate.Session{Name: in.Name, Node: in.Node, TTL: in.TTL, Delete: in.Behavior == "delete", NodeChecks: in.NodeChecks}
	// Checks is the older form of NodeChecks. An empty list in either field empties both.
	if len(in.Checks) == 0 {
		s.NodeChecks = []string{}
	} else if len(in.NodeChecks) > 0 && !slices.Equal(in.Checks, []string{consulnode.Serf}) {
		s.Checks = in.Checks
	}
	if err == nil {
		s.LockDelay, err = parseLockDelay(in.LockDelay)
	}
	if err != nil {
		return s, 0, badRequest("Request decode failed: %v", err)
	}
	if in.ServiceChecks != nil {
		s.ServiceChecks = []consulstate.ServiceCheck{}
	}
	for _, c := range in.ServiceChecks {
		s.ServiceChecks = append(s.ServiceChecks, consulstate.ServiceCheck(c))
	}
	if in.TTL != "" {
		ttl, err = time.ParseDuration(in.TTL)
	}
	switch {
	case in.Node == "":
		err = refuseSession("Must provide Node")
	case in.Behavior != "" && in.Behavior != "release" && !s.Delete:
		err = refuseSession("Invalid Behavior setting '%s'", in.Behavior)
	case err != nil:
		err = refuseSession("Session TTL '%s' invalid: %v", in.TTL, err)
	case ttl != 0 && (ttl < minSessionTTL || ttl > maxSessionTTL):
		err = refuseSession("Invalid Session TTL '%d', must be between [%v=%v]", ttl, minSessionTTL, maxSessionTTL)
	case len(consulstate.Encode(s)) > consulstate.MaxSize/2: // leave room for the fields added later
		err = statusError(http.StatusRequestEntityTooLarge, "the session's name, node and checks are longer than %d bytes", consulstate.MaxSize/2)
	}
	return s, ttl, err
}

func parseLockDelay(value any) (delay time.Duration, err error) {
	switch v := value.(type) {
	case nil:
		return defaultLockDelay, nil
	case string:
		delay, err = time.ParseDuration(v)
	case float64:
		const limit = 1 << 62
		delay = time.Duration(max(-limit, min(v, limit)))
	default:
		err = fmt.Errorf("LockDelay is %v: use a duration such as \"15s\"", v)
	}
	if -minLockNanos < delay && delay < minLockNanos {
		delay *= time.Second
	}
	return delay, err
}

func (a *API) createSession(r *request) error {
	if err := a.checkSessionScope(r); err != nil {
		return err
	}
	body, err := r.body()
	if err != nil {
		return err
	}
	ctx, own := r.Context(), a.cfg.Registrar.Config().Node.Name
	s, ttl, err := parseSession(body, own)
	if err != nil {
		return err
	}
	user, _, err := a.sessionUser(ctx)
	if err != nil {
		return err
	}
	id := keyspace.NewSessionID(user)
	// This read checks the caller's permission, and tells the client the cluster's history ID. etcd
	// has none, and would never end a session.
	l, err := a.readSessions(ctx, keyspace.ConsulSessions+id, false, false)
	if a.cfg.Client.History() == "" && (err == nil || errors.Is(err, errSessionDenied) && !a.catalogHasHistory()) {
		return refuseSession("sessions need a cluster of Muster members, but this cluster has no history ID, like etcd")
	}
	if err != nil {
		return err
	}
	if err := a.checkSessionCount(ctx, user); err != nil {
		return err
	}
	if err := a.bindSession(ctx, &s, own, l.rev); err != nil {
		return err
	}
	if err := a.storeSession(ctx, keyspace.ConsulSessions+id, s, ttl); err != nil {
		return explainSessionDenial(err)
	}
	return r.reply(struct{ ID string }{id})
}

// checkSessionCount returns an error if the user may have no more sessions.
func (a *API) checkSessionCount(ctx context.Context, user string) error {
	if user == "" {
		return nil
	}
	res, err := a.cfg.Client.Get(ctx, keyspace.SessionsOf(user), sdk.WithPrefix(), sdk.WithCountOnly())
	if err == nil && res.Count >= consulstate.MaxUserSessions {
		return statusError(http.StatusTooManyRequests, "user %q has reached the limit of %d sessions: destroy unused sessions, and give new ones a TTL", user, consulstate.MaxUserSessions)
	}
	return err
}

func (a *API) catalogHasHistory() bool {
	snap := a.cfg.Catalog.Snapshot()
	return snap != nil && snap.History() != ""
}

// bindSession verifies a session's node and checks as of revision rev or later, and fills in the
// fields that describe the node. own is the name of the agent's node.
func (a *API) bindSession(ctx context.Context, s *consulstate.Session, own string, rev int64) error {
	s.Host = consulnode.Label(s.Node)
	isOwn := s.Host == consulnode.Label(own)
	if !isOwn {
		if err := a.cfg.MayRead(ctx, registry.Prefix); err != nil {
			return err
		}
	}
	published, leave := a.indexes.subscribe(topic{kind: snapshots})
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, syncTimeout+publishTimeout)
	defer cancel()
	if err := a.cfg.Catalog.Await(ctx, rev); err != nil {
		return readFailure(err)
	}
	for timeout := time.After(publishTimeout); ; {
		snap, err := a.cfg.Catalog.Require(ctx, catalog.NodeTopic("", s.Host))
		if err != nil {
			return readFailure(err)
		}
		host, _ := snap.Host(s.Host)
		s.External = consulnode.Details(host).External
		if s.Node == own {
			s.Node = consulnode.Name(snap, own)
		}
		if err = verifyChecks(snap, s, isOwn); err == nil || !isOwn {
			return err
		}
		select {
		case <-published:
		case <-timeout:
			return err
		}
	}
}

// verifyChecks returns an error unless the session's node and checks exist, and no check is
// critical. The agent's own node counts as existing even if the registry does not list it.
func verifyChecks(snap *catalog.Snapshot, s *consulstate.Session, isOwn bool) error {
	if !isOwn && !consulnode.Exists(snap, s.Host) {
		return refuseSession("Missing node registration")
	}
	for _, id := range s.CheckIDs() {
		switch status, exists := consulnode.CheckStatus(snap, s.Host, id); {
		case !exists && isOwn && id == consulnode.Serf:
			return refuseSession("Missing check '%s' registration: this agent has no host record; see `muster agent status`", id)
		case !exists:
			return refuseSession("Missing check '%s' registration", id)
		case status == registry.StatusCritical:
			return refuseSession("Check '%s' is in critical state", id)
		}
	}
	return nil
}

// storeSession writes a new session's record. As in Consul, it expires after twice the TTL.
func (a *API) storeSession(ctx context.Context, key string, s consulstate.Session, ttl time.Duration) (err error) {
	var lease sdk.Lease
	if ttl > 0 {
		if lease, err = a.cfg.Client.Grant(ctx, (2*ttl + time.Second - 1).Truncate(time.Second)); err != nil {
			return err
		}
	}
	if _, err = a.cfg.Client.Put(ctx, key, consulstate.Encode(s), sdk.WithLease(lease.ID)); err != nil && lease.ID != 0 {
		_ = a.cfg.Client.Revoke(ctx, lease.ID) // otherwise it expires
	}
	return err
}
