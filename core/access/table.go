package access

import (
	"strings"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// Access determines which callers may use a method or route while authentication is enabled.
type Access uint8

const (
	// Closed marks a method whose calls are always rejected. It is the level of any method that is
	// not in the access table.
	Closed Access = iota
	// Public marks a method that needs no credentials.
	Public
	// User marks a method that any authenticated user may call. Some of these methods allow the
	// root user to do more.
	User
	// Keys marks a method that requires permission for the keys that the request accesses.
	Keys
	// Lease marks a method that requires permission for the keys attached to the lease.
	Lease
	// Admin marks a method that requires the root role.
	Admin
	// Requests marks a stream that any client may open. Each request on the stream is authorized
	// separately, against the caller's permissions on keys.
	Requests
	// Mounted marks a method of a service, such as the lock service, that does all its work by
	// calling other methods. Those inner calls are authorized with the original caller's identity.
	Mounted
	// Backup marks a method that reveals the whole state. It requires the root role, or the backup
	// role together with permission to read every key.
	Backup
	// Audit marks a method that shows rights, but changes nothing and reveals no secret. It requires
	// the root role or an auditor's.
	Audit
)

func (a Access) String() string {
	return [...]string{
		"closed", "public", "user", "keys", "lease", "admin", "requests", "mounted", "backup", "audit",
	}[a]
}

// Request returns the access level for the individual requests on a stream whose level is
// [Requests]. If a is any other level, Request returns Closed.
func (a Access) Request() Access {
	if a == Requests {
		return Keys
	}
	return Closed
}

// Shape says whether a method is unary or streaming. Its values are those of the grpc_type metric
// label.
type Shape string

// The streaming forms of a gRPC method.
const (
	Unary        Shape = "unary"
	ClientStream Shape = "client_stream"
	ServerStream Shape = "server_stream"
	BidiStream   Shape = "bidi_stream"
)

// Method is a gRPC method's entry in the access table.
type Method struct {
	Service, Name string
	Access        Access
	Shape         Shape
	// Learner is set if the method may be called on a learner, which is a non-voting member whose
	// data may be arbitrarily stale. The handler of Range further restricts learners to
	// serializable reads, unless the request has musterpb.LearnerReadKey.
	Learner bool
}

// entry returns the entry of the method with the given full name.
func entry(full string, a Access, shape Shape, learner bool) Method {
	service, name, _ := strings.Cut(full[1:], "/")
	return Method{service, name, a, shape, learner}
}

// Methods returns the access table, which lists every gRPC method that the server may serve. Calls
// to other methods are rejected.
func Methods() []Method {
	const (
		kv          = "etcdserverpb.KV"
		watch       = "etcdserverpb.Watch"
		lease       = "etcdserverpb.Lease"
		cluster     = "etcdserverpb.Cluster"
		maintenance = "etcdserverpb.Maintenance"
		auth        = "etcdserverpb.Auth"
		health      = "grpc.health.v1.Health"
		lock        = "v3lockpb.Lock"
		election    = "v3electionpb.Election"
	)
	return []Method{
		{kv, "Range", Keys, Unary, true},
		{kv, "RangeStream", Keys, ServerStream, false},
		{kv, "Put", Keys, Unary, false},
		{kv, "DeleteRange", Keys, Unary, false},
		{kv, "Txn", Keys, Unary, false},
		{kv, "Compact", Admin, Unary, false},

		{watch, "Watch", Requests, BidiStream, false},

		{lease, "LeaseGrant", User, Unary, false},
		{lease, "LeaseRevoke", Lease, Unary, false},
		{lease, "LeaseKeepAlive", Lease, BidiStream, false},
		{lease, "LeaseTimeToLive", Lease, Unary, false},
		{lease, "LeaseLeases", User, Unary, false},

		{cluster, "MemberAdd", Admin, Unary, false},
		{cluster, "MemberRemove", Admin, Unary, false},
		{cluster, "MemberUpdate", Admin, Unary, false},
		{cluster, "MemberList", User, Unary, false},
		{cluster, "MemberPromote", Admin, Unary, false},

		{maintenance, "Alarm", User, Unary, false},
		{maintenance, "Status", User, Unary, true},
		{maintenance, "Defragment", Admin, Unary, false},
		{maintenance, "Hash", Admin, Unary, false},
		{maintenance, "HashKV", Admin, Unary, false},
		{maintenance, "Snapshot", Backup, ServerStream, true},
		{maintenance, "MoveLeader", Admin, Unary, false},
		{maintenance, "Downgrade", Admin, Unary, false},

		{auth, "AuthEnable", Admin, Unary, false},
		{auth, "AuthDisable", Admin, Unary, false},
		{auth, "AuthStatus", Public, Unary, false},
		{auth, "Authenticate", Public, Unary, false},
		{auth, "UserAdd", Admin, Unary, false},
		{auth, "UserGet", User, Unary, false},
		{auth, "UserList", Audit, Unary, false},
		{auth, "UserDelete", Admin, Unary, false},
		{auth, "UserChangePassword", Admin, Unary, false},
		{auth, "UserGrantRole", Admin, Unary, false},
		{auth, "UserRevokeRole", Admin, Unary, false},
		{auth, "RoleAdd", Admin, Unary, false},
		{auth, "RoleGet", User, Unary, false},
		{auth, "RoleList", Audit, Unary, false},
		{auth, "RoleDelete", Admin, Unary, false},
		{auth, "RoleGrantPermission", Admin, Unary, false},
		{auth, "RoleRevokePermission", Admin, Unary, false},

		entry(musterpb.Sequence_Append_FullMethodName, Keys, BidiStream, false),
		entry(musterpb.Sequence_Resolve_FullMethodName, Keys, Unary, false),

		entry(musterpb.Quota_QuotaSet_FullMethodName, Admin, Unary, false),
		entry(musterpb.Quota_QuotaRemove_FullMethodName, Admin, Unary, false),
		entry(musterpb.Quota_QuotaList_FullMethodName, User, Unary, false),

		entry(musterpb.Enrollment_TokenCreate_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TokenList_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_TokenRevoke_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_IdentityList_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_IdentityRevoke_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_IdentityRights_FullMethodName, User, Unary, false),
		entry(musterpb.Enrollment_GroupList_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_GroupChange_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_GroupSet_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_RoleSet_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_GroupPreview_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_RolePreview_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_RoleHolders_FullMethodName, Audit, Unary, false),
		entry(musterpb.Enrollment_TokenReinstate_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustStatus_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustAdvance_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustAdopt_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustExport_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustExported_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustLifetime_FullMethodName, Admin, Unary, false),
		entry(musterpb.Enrollment_TrustAddresses_FullMethodName, Admin, Unary, false),

		entry(musterpb.Backup_Log_FullMethodName, Backup, ServerStream, true),
		entry(musterpb.Backup_Base_FullMethodName, Backup, ServerStream, true),

		{health, "Check", Public, Unary, true},
		{health, "List", Public, Unary, true},
		{health, "Watch", Public, ServerStream, true},

		{lock, "Lock", Mounted, Unary, false},
		{lock, "Unlock", Mounted, Unary, false},
		{election, "Campaign", Mounted, Unary, false},
		{election, "Proclaim", Mounted, Unary, false},
		{election, "Leader", Mounted, Unary, false},
		{election, "Observe", Mounted, ServerStream, false},
		{election, "Resign", Mounted, Unary, false},
		entry(musterpb.Queue_Dispatch_FullMethodName, Mounted, BidiStream, false),

		// The handler checks the caller's permissions for each topic.
		entry(musterpb.Registry_Follow_FullMethodName, User, BidiStream, false),
		// The handler checks that the caller may renew the lease.
		entry(musterpb.Presence_Hold_FullMethodName, User, BidiStream, false),
	}
}
