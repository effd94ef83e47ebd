package v2http

import (
	"cmp"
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

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/onelevel"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Config configures a Handler.
type Config struct {
	// Conn is a connection to the member's v3 services. A call with a request's context uses the
	// identity of the request's caller.
	Conn grpc.ClientConnInterface
	// Own is a connection with the server's identity, which may read all keys under "/".
	Own grpc.ClientConnInterface
	// Peek, if not nil, returns up to limit keys of a range in the member's own store. They only show
	// a listing which subdirectories to skip, and never reach a response.
	Peek func(key, end string, limit int64) onelevel.Page
	// ClusterID is sent in the X-Etcd-Cluster-Id header.
	ClusterID uint64
	// Status returns the member's current status.
	Status func() Status
	// Followers holds the followers' response times.
	Followers *Followers
	// Timeout limits requests other than watches. The default is 7 s, as in etcd.
	Timeout time.Duration
}

// Handler serves the v2 API. It is safe for concurrent use and starts no goroutines.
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

// New returns a Handler.
func New(cfg Config) *Handler {
	cfg.Timeout = cmp.Or(cfg.Timeout, 7*time.Second)
	return &Handler{
		cfg: cfg, start: time.Now(),
		kv: pb.NewKVClient(cfg.Conn), lease: pb.NewLeaseClient(cfg.Conn), events: pb.NewWatchClient(cfg.Conn),
		cluster: pb.NewClusterClient(cfg.Conn), users: pb.NewAuthClient(cfg.Conn), ownKV: pb.NewKVClient(cfg.Own),
	}
}

const keysPath = "/v2/keys"

// Register mounts all v2 routes by calling handle for each.
func (h *Handler) Register(handle func(pattern string, h http.Handler) error) error {
	var errs []error
	for path, serve := range map[string]http.HandlerFunc{membersPath: h.serveMembers, statsPath: h.serveStats, authPath: h.serveAuth} {
		errs = append(errs, handle(path, route{serve}), handle(path+"/", route{serve}))
	}
	keys := keysRoute{route{h.serveKeys}, h}
	return errors.Join(append(errs, handle(keysPath, keys), handle(keysPath+"/", keys), handle("/v2/machines", route{h.serveMachines}))...)
}

// A route is a handler that reports authorization errors in etcd's format.
type route struct{ http.HandlerFunc }

// Refuse implements access.Refuser.
func (route) Refuse(w http.ResponseWriter, _ *http.Request, code int, err error) {
	if httpx.IsTransient(code) { // the credentials could not be checked yet
		writeError(w, code, "%v", err)
		return
	}
	writeError(w, http.StatusUnauthorized, "Insufficient credentials")
}

// A keysRoute is a route that reports authorization errors in the format of /v2/keys.
type keysRoute struct {
	route
	h *Handler
}

// Refuse implements access.Refuser.
func (r keysRoute) Refuse(w http.ResponseWriter, q *http.Request, code int, err error) {
	r.h.setClusterID(w)
	if httpx.IsTransient(code) {
		r.route.Refuse(w, q, code, err)
		return
	}
	newError(codeUnauthorized, "Insufficient credentials", 0).writeTo(w)
}

// callSize removes the size limit on responses, since listings can be large.
var callSize = grpc.MaxCallRecvMsgSize(math.MaxInt32)

func (h *Handler) setClusterID(w http.ResponseWriter) {
	w.Header().Set("X-Etcd-Cluster-Id", fmt.Sprintf("%x", h.cfg.ClusterID))
}

// setIndexHeaders sets the headers with the revision, raft index and term of a response.
func (h *Handler) setIndexHeaders(w http.ResponseWriter, at *pb.ResponseHeader) {
	w.Header().Set("X-Etcd-Index", fmt.Sprint(at.GetRevision()))
	w.Header().Set("X-Raft-Index", fmt.Sprint(h.cfg.Status().Applied))
	w.Header().Set("X-Raft-Term", fmt.Sprint(at.GetRaftTerm()))
}

func writeJSON(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
}

func notAllowed(w http.ResponseWriter, allowed string) {
	w.Header().Set("Allow", allowed)
	http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
}

// grant grants a lease for one node and returns its ID.
func (h *Handler) grant(ctx context.Context, ttl uint64, now time.Time) (int64, error) {
	for {
		id := newLease(now, ttl)
		_, err := h.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: int64(max(1, min(ttl, maxTTL)))})
		if isRPCError(err, rpctypes.ErrGRPCLeaseExist) {
			continue // ID collision
		}
		return id, err
	}
}

// revokeUnused revokes a v2 lease that is no longer needed, so that frequently refreshed nodes do
// not accumulate leases. Errors are ignored, because the lease expires anyway.
func (h *Handler) revokeUnused(ctx context.Context, s unusedLease) {
	_, ours := machine.V2Expiration(s.lease)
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

// An unusedLease is a lease that is no longer needed after a request.
type unusedLease struct {
	lease   int64 // 0 means none
	withKey bool  // revoke the lease even if a key is attached
}
