package v2http

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/simbug"
)

// Config says what a Handler stands on.
type Config struct {
	// Conn reaches the member's own v3 services. A call with a request's context is made for its caller.
	Conn grpc.ClientConnInterface
	// Own does so in the program's name, which may read the keys that begin with a slash.
	Own grpc.ClientConnInterface
	// ClusterID goes into each answer.
	ClusterID uint64
	// Status tells how the member is just now.
	Status func() Status
	// Allow returns once the cluster takes note of what a change was to clients of v2, which is a moment after it
	// got its leader. Nil if it always does.
	Allow func(context.Context) error
	// Followers knows how long the other members take to answer this one.
	Followers *Followers
	// Timeout is how long a request may take that doesn't wait for events. Default 7 s, as in etcd.
	Timeout time.Duration
}

// Handler answers v2's requests. It may be used by any number of goroutines and has none of its own.
type Handler struct {
	cfg     Config
	kv      pb.KVClient
	ownKV   pb.KVClient
	lease   pb.LeaseClient
	events  pb.WatchClient
	cluster pb.ClusterClient
	users   pb.AuthClient
	counts  counts
	start   time.Time
}

// New makes one.
func New(cfg Config) *Handler {
	if cfg.Timeout == 0 {
		cfg.Timeout = 7 * time.Second
	}
	return &Handler{
		cfg: cfg, start: time.Now(),
		kv: pb.NewKVClient(cfg.Conn), lease: pb.NewLeaseClient(cfg.Conn), events: pb.NewWatchClient(cfg.Conn),
		cluster: pb.NewClusterClient(cfg.Conn), users: pb.NewAuthClient(cfg.Conn), ownKV: pb.NewKVClient(cfg.Own),
	}
}

const keysPath = "/v2/keys"

// Register mounts all routes.
func (h *Handler) Register(handle func(pattern string, h http.Handler) error) error {
	var errs []error
	for path, serve := range map[string]http.HandlerFunc{membersPath: h.members, statsPath: h.stats, authPath: h.auth} {
		errs = append(errs, handle(path, route{serve}), handle(path+"/", route{serve}))
	}
	keys := keysRoute{route{h.keys}, h}
	return errors.Join(append(errs, handle(keysPath, keys), handle(keysPath+"/", keys), handle("/v2/machines", route{h.machines}))...)
}

// route is a handler that tells whom the front door didn't let in as etcd does.
type route struct{ http.HandlerFunc }

// Refuse implements door.Refuser.
func (route) Refuse(w http.ResponseWriter, _ *http.Request, code int, err error) {
	if isTransient(code) { // nobody knows yet whether the credentials are good
		refuse(w, code, "%v", err)
		return
	}
	refuse(w, http.StatusUnauthorized, "Insufficient credentials")
}

func isTransient(code int) bool {
	return code == http.StatusServiceUnavailable || code == http.StatusTooManyRequests
}

// keysRoute is a route whose refusals look like all others about keys.
type keysRoute struct {
	route
	h *Handler
}

// Refuse implements door.Refuser.
func (r keysRoute) Refuse(w http.ResponseWriter, q *http.Request, code int, err error) {
	r.h.identify(w)
	if isTransient(code) {
		r.route.Refuse(w, q, code, err)
		return
	}
	refusal(codeUnauthorized, "Insufficient credentials", 0).writeTo(w)
}

// callSize lets listings be as large as they are.
var callSize = grpc.MaxCallRecvMsgSize(math.MaxInt32)

// identify says which cluster answers.
func (h *Handler) identify(w http.ResponseWriter) {
	w.Header().Set("X-Etcd-Cluster-Id", fmt.Sprintf("%x", h.cfg.ClusterID))
}

// locate says how far the state was that an answer is about.
func (h *Handler) locate(w http.ResponseWriter, at *pb.ResponseHeader) {
	w.Header().Set("X-Etcd-Index", fmt.Sprint(at.GetRevision()))
	w.Header().Set("X-Raft-Index", fmt.Sprint(h.cfg.Status().Applied))
	w.Header().Set("X-Raft-Term", fmt.Sprint(at.GetRaftTerm()))
}

func answer(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // a client that is gone needs no answer
}

func notAllowed(w http.ResponseWriter, allowed string) {
	w.Header().Set("Allow", allowed)
	http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
}

// grant gets a lease for one node.
func (h *Handler) grant(ctx context.Context, ttl uint64, now time.Time) (int64, error) {
	for {
		id := newLease(now, ttl)
		_, err := h.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: int64(max(1, min(ttl, longest)))})
		if is(err, rpctypes.ErrGRPCLeaseExist) {
			continue // drawn twice
		}
		return id, err
	}
}

// end revokes a lease of ours that is no longer needed, so that nodes which are refreshed all the time don't
// leave a trail of them. What fails here ends by itself when its time is up.
func (h *Handler) end(ctx context.Context, s spent) {
	_, ours := endOf(s.lease)
	if simbug.On(simbug.EndsForeignLease) {
		ours = true
	}
	if !ours {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.cfg.Timeout)
	defer cancel()
	if !s.withKey {
		left, err := h.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: s.lease, Keys: true})
		if err != nil || left.TTL < 0 || len(left.Keys) > 0 {
			return
		}
	}
	_, _ = h.lease.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: s.lease})
}

// spent is a lease that a request has left over.
type spent struct {
	lease   int64 // 0: none
	withKey bool  // its key is to go with it
}
