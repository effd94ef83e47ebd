package v3rpc

import (
	"cmp"
	"context"
	"crypto/rand"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// authorize authenticates the caller and checks its access to m. It does nothing while
// authentication is disabled.
func (g *guard) authorize(ctx context.Context, m *method) (context.Context, error) {
	ctx, err := g.authorizeWith(ctx, m.Access, usesLastKnown(m.full))
	isPrivileged := m.Access == access.Admin || m.Access == access.Backup || m.Access == access.Audit
	if err != nil && isPrivileged && g.logged.Allow() {
		message := "refused a call that requires the root role"
		if m.Access == access.Backup {
			message += " or the role " + auth.BackupRole
		}
		g.log.Warn(message, "call", m.full, "by", access.From(ctx).User, "from", g.carrier.remote(ctx), "error", err)
	}
	if err == nil && m.full == pb.Auth_AuthDisable_FullMethodName && needsLogin(ctx) {
		return ctx, status.Error(codes.FailedPrecondition, "muster: "+access.ErrLockout.Error())
	}
	return ctx, err
}

// needsLogin reports whether the caller is served only while authentication is enabled.
func needsLogin(ctx context.Context) bool {
	if p, ok := peer.FromContext(ctx); ok {
		if from, direct := p.Addr.(origin); direct && from.Conn.NeedsLogin {
			return true
		}
	}
	return relayed.NeedsLogin(ctx)
}

// usesLastKnown reports whether a method authenticates against the last known users. These methods
// only describe the cluster, and "muster ctl doctor" needs them while logins are impossible.
func usesLastKnown(full string) bool {
	return full == pb.Cluster_MemberList_FullMethodName || full == pb.Maintenance_Status_FullMethodName
}

func (g *guard) authorizeFor(ctx context.Context, a access.Access) (context.Context, error) {
	return g.authorizeWith(ctx, a, false)
}

// authorizeWith authenticates the caller and checks its access level. If lastKnown is true, the
// call's token may also be HTTP basic credentials, or a read-only token.
func (g *guard) authorizeWith(ctx context.Context, a access.Access, lastKnown bool) (context.Context, error) {
	var remote net.Addr
	if p, ok := peer.FromContext(ctx); ok {
		remote = p.Addr
	}
	if !g.authorizer.NeedsCaller(a) {
		from, _ := remote.(origin)
		err := g.authorizer.AdmitWithoutCertificate(a, from.Conn, func() bool { return relayed.NeedsLogin(ctx) })
		if err != nil {
			return ctx, status.Error(codes.FailedPrecondition, "muster: "+err.Error())
		}
		return ctx, nil
	}
	creds := access.Credentials{Token: token(ctx)}
	if creds.Token != "" {
		secret := relayed.LocalToken(cmp.Or(metadata.ValueFromIncomingContext(ctx, relayed.LocalKey)...))
		if l, ok := secret.Parse(creds.Token); ok {
			creds.Token, creds.Local = "", new(l)
		}
	}
	authorize := (*access.Authorizer).Authorize
	if lastKnown {
		authorize = (*access.Authorizer).AuthorizeLastKnown
		header := http.Request{Header: http.Header{"Authorization": {creds.Token}}}
		if name, password, ok := header.BasicAuth(); ok {
			creds.Password = &access.Password{Name: name, Password: password, From: g.carrier.remote(ctx)}
		}
	}
	var err error
	switch from := remote.(type) {
	case access.Part:
		caller, named := g.carrier.unpack(ctx)
		if !named {
			caller = access.Caller{Reads: from.Reads}
		}
		ctx, err = g.authorizer.AuthorizeAs(ctx, a, caller)
	case origin:
		creds.CommonName, creds.Key = from.Conn.CommonName, from.Conn.Key
		if ctx, err = authorize(g.authorizer, ctx, a, creds); err == nil {
			from.Conn.NoteCaller(ctx)
		}
	default:
		ctx, err = authorize(g.authorizer, ctx, a, creds)
	}
	if err != nil {
		return ctx, toStatus(err)
	}
	if a == access.Mounted {
		ctx = g.carrier.pack(ctx)
	}
	return ctx, nil
}

// A streamAuth is the identity of a stream's caller. The caller is authenticated only once, with
// the credentials that opened the stream. The stream therefore stays valid when its token expires.
// It becomes invalid if the user is deleted or the password changes.
type streamAuth struct {
	authenticate func() (access.Caller, error)

	mu       sync.Mutex // guards the fields below
	known    bool
	caller   access.Caller
	user     userSnapshot
	standing auth.Standing // when the caller was last checked
	err      error
}

type streamAuthKey struct{}

// errReauthenticate ends a stream whose caller's credentials are no longer valid. Its code makes
// clients log in again and open a new stream.
var errReauthenticate = status.Error(codes.Unavailable, "muster: users or roles have changed since this stream was opened: log in again and reopen the stream")

// check returns the stream's caller, or an error if its credentials are not valid in state.
func (s *streamAuth) check(state *auth.State) (access.Caller, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		caller, err := s.authenticate()
		if err != nil {
			return caller, err
		}
		s.known, s.caller, s.user, s.standing = true, caller, snapshotUser(state, caller), state.Standing()
	}
	if simbug.On(simbug.StreamUnproven) {
		return access.Caller{User: s.caller.User, Revision: state.Revision}, nil
	}
	if s.standing != state.Standing() || !s.user.exists {
		s.standing, s.caller.Revision, s.err = state.Standing(), state.Revision, nil
		if !s.user.matches(state, s.caller) {
			s.err = errReauthenticate
		}
	}
	return s.caller, s.err
}

// awaitCaller lets a lagging member catch up with the caller of the stream in ctx, if that caller
// has not been authenticated yet. A view that was taken before could lack the caller's permissions.
func awaitCaller(ctx context.Context) {
	s, ok := ctx.Value(streamAuthKey{}).(*streamAuth)
	if !ok {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		_, _ = s.authenticate() // check reports the error
	}
}

// A userSnapshot records a user's existence and password hash at one auth revision.
type userSnapshot struct {
	revision uint64
	exists   bool
	password string
}

func snapshotUser(state *auth.State, c access.Caller) userSnapshot {
	u := state.User(c.User)
	return userSnapshot{state.Revision, u != nil, string(u.GetPassword())}
}

// matches reports whether the user is unchanged since the snapshot, that is, has not been deleted,
// recreated or given a new password.
func (p userSnapshot) matches(state *auth.State, c access.Caller) bool {
	u := state.User(c.User)
	return (u != nil) == p.exists && string(u.GetPassword()) == p.password && state.Added(c.User) <= p.revision
}

// permit returns the permissions that the caller in ctx has according to the view v. While
// authentication is disabled, it allows everything and does not authenticate the caller.
func permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	caller, err := currentCaller(ctx, v)
	if err != nil {
		return machine.Permit{}, err
	}
	return permitOf(caller, v)
}

// currentCaller returns the caller of a request or stream. It also does so with errReauthenticate.
func currentCaller(ctx context.Context, v *machine.View) (access.Caller, error) {
	if s, ok := ctx.Value(streamAuthKey{}).(*streamAuth); ok && v.Auth.Enabled {
		return s.check(v.Auth)
	}
	return access.From(ctx), nil
}

func permitOf(caller access.Caller, v *machine.View) (machine.Permit, error) {
	if caller.Reads != "" {
		return v.PermitReads(caller.Reads), nil
	}
	p, err := v.Permit(caller.User, v.Auth.AdvanceFor(caller.User, caller.Revision))
	return p, toStatus(err)
}

// token returns the call's auth token from either of the metadata keys that etcd's clients use.
func token(ctx context.Context) string {
	for _, name := range [...]string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if v := metadata.ValueFromIncomingContext(ctx, name); len(v) > 0 {
			return v[0]
		}
	}
	return ""
}

// A carrier passes a caller's identity and address over an in-process connection as gRPC metadata.
// The names of the metadata keys are chosen at random on each start. A client therefore cannot
// forge them, even through a gateway that forwards headers.
type carrier struct {
	header, from string
	// The field "via" is the metadata key for the client's address in calls that a mounted gRPC
	// service, such as the lock service, makes for a client. Such calls are treated as internal,
	// because the metrics have already counted the client's own call.
	via string
}

func newCarrier() carrier {
	random := strings.ToLower(rand.Text())
	return carrier{header: "caller-" + random + "-bin", from: "from-" + random, via: "via-" + random + "-bin"}
}

// pack returns a context whose outgoing calls carry the identity of the caller in ctx, even if that
// caller is anonymous. If ctx does not belong to a request, it is returned unchanged.
func (c carrier) pack(ctx context.Context) context.Context {
	if from := access.Remote(ctx); from != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, c.from, from)
	}
	if !access.HasCaller(ctx) {
		return ctx
	}
	if access.NeedsLogin(ctx) {
		ctx = metadata.AppendToOutgoingContext(ctx, relayed.NeedsLoginKey, "1")
	}
	caller := access.From(ctx)
	packed := strconv.FormatUint(caller.Revision, 10) + " " + caller.User
	if caller.ReadOnly {
		packed = readOnlyMark + packed
	}
	return metadata.AppendToOutgoingContext(ctx, c.header, packed)
}

// readOnlyMark precedes the packed identity of a caller with a read-only token.
const readOnlyMark = "r"

// remote returns the address that a call came from. For an in-process call made on behalf of a
// client, it returns the client's address.
func (c carrier) remote(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	if _, inside := p.Addr.(access.Part); inside {
		for _, name := range [...]string{c.from, c.via} {
			if from := metadata.ValueFromIncomingContext(ctx, name); len(from) > 0 {
				return from[len(from)-1]
			}
		}
	}
	return p.Addr.String()
}

// journalAddress is like remote, but omits the port of an HTTP client, which may use a new
// connection for each request. It also omits the port of an agent, whose clients all share one
// connection.
func (c carrier) journalAddress(ctx context.Context) string {
	throughAgent := relayed.Is(ctx)
	if p, ok := peer.FromContext(ctx); ok && !throughAgent {
		if o, direct := p.Addr.(origin); direct {
			return displayAddress(o.text)
		}
	}
	address := c.remote(ctx)
	if host, _, err := net.SplitHostPort(address); err == nil && (throughAgent || !c.isInternal(ctx)) {
		return host
	}
	return displayAddress(address)
}

// displayAddress substitutes a placeholder for the empty address of a Unix socket client.
func displayAddress(address string) string {
	if address == "@" {
		return "unix-socket"
	}
	return address
}

// isInternal reports whether a call was made in process and not on behalf of a client.
func (c carrier) isInternal(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	_, inside := p.Addr.(access.Part)
	return inside && len(metadata.ValueFromIncomingContext(ctx, c.from)) == 0
}

func (c carrier) unpack(ctx context.Context) (caller access.Caller, ok bool) {
	v := metadata.ValueFromIncomingContext(ctx, c.header)
	if len(v) == 0 {
		return caller, false
	}
	// Use the last value, because each nested in-process call appends another one.
	packed, readOnly := strings.CutPrefix(v[len(v)-1], readOnlyMark)
	revision, user, _ := strings.Cut(packed, " ")
	n, err := strconv.ParseUint(revision, 10, 64)
	return access.Caller{User: user, Revision: n, ReadOnly: readOnly}, err == nil
}

// ForCaller returns a context for calls on an in-process connection. The calls use the identity of
// the caller in ctx, not the identity of the component that owns the connection.
func (s *Server) ForCaller(ctx context.Context) context.Context { return s.guard.carrier.pack(ctx) }
