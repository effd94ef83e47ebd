package differential

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// warmUp returns a program that gives a new store some history.
func warmUp() Program {
	p := Program{Name: "warm-up"}
	for range 12 {
		p.Steps = append(p.Steps, set("a", "1"))
	}
	p.Steps = append(p.Steps, compact(&pb.CompactionRequest{Revision: now(-8), Physical: true}))
	return p
}

// set and get return steps that write and read one key.
func set(key, value string) Step { return put(&pb.PutRequest{Key: []byte(key), Value: []byte(value)}) }
func get(key string) Step        { return rng(&pb.RangeRequest{Key: []byte(key)}) }

// scripts returns the hand-written programs. They cover cases that random programs are unlikely to
// reach, and cases that would disturb later programs. Each script runs on new servers.
func scripts() []Program {
	return []Program{
		warmUp(),
		expiry(),
		ordering(),
		sizes(),
		// Random programs rarely reach these cases.
		{Name: "a lease that is there", Steps: []Step{grant(7, 60), grant(7, 90), timeToLive(7, false)}},
		{Name: "what etcd forgets in a compaction", Steps: []Step{
			set("a", "1"),
			txn(&pb.TxnRequest{Success: []*pb.RequestOp{
				opDelete(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}), opPut(&pb.PutRequest{Key: []byte("a")}),
			}}),
			compact(&pb.CompactionRequest{Revision: now(0), Physical: true}),
			set("b", "1"),
			compact(&pb.CompactionRequest{Revision: now(0), Physical: true}),
			call(hashMethod, &pb.HashKVRequest{}),
		}},
		{Name: "who belongs to the cluster", Steps: memberSteps()},
		{Name: "a cluster that loses its quorum", Ruins: true, Steps: []Step{
			call(clusterService+"MemberAdd", &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:1"}}),
			call(clusterService+"MemberAdd", &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:2"}}),
		}},
		{Name: "maintenance", Steps: maintenanceSteps()},
		{Name: "out of space", Steps: spaceSteps()},
		{Name: "authentication", Steps: authSteps()},
		{Name: "what nobody serves", Steps: unknownSteps()},
		{Name: "metadata", Steps: metadataSteps()},
		{Name: "locks and elections", Steps: lockSteps()},
	}
}

// expiry returns a program that tests lease expiry.
func expiry() Program {
	return Program{Name: "expiry", Steps: []Step{
		watch(0, &pb.WatchCreateRequest{Key: everything[0], RangeEnd: everything[1], PrevKv: true}),
		grant(5, 1), // the server raises the TTL to 2
		put(&pb.PutRequest{Key: []byte("b"), Value: []byte("1"), Lease: 5}),
		put(&pb.PutRequest{Key: []byte("a"), Value: []byte("2"), Lease: 5}),
		put(&pb.PutRequest{Key: []byte("c"), Value: []byte("3"), Lease: 5}),
		// detaches the key from the lease
		put(&pb.PutRequest{Key: []byte("c"), Value: []byte("4")}),
		timeToLive(5, true),
		{Method: pauseMethod},
		timeToLive(5, true),
		keepAlive(5),
		revoke(5),
		rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1]}),
	}}
}

// ordering returns a program that covers two quirks of etcd: in some cases it applies the limit
// before sorting, and in some it returns lease IDs even though keys_only is set.
func ordering() Program {
	return Program{Name: "ordering", Steps: []Step{
		set("c", "1"), set("b", "2"), grant(1, 60), put(&pb.PutRequest{Key: []byte("a"), Value: []byte("3"), Lease: 1}),
		rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], Limit: 1, SortTarget: pb.RangeRequest_CREATE}),
		rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], SortTarget: pb.RangeRequest_VALUE, KeysOnly: true}),
		rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], SortTarget: pb.RangeRequest_MOD, KeysOnly: true}),
		call(hashMethod, &pb.HashKVRequest{Revision: -5}),
		compact(&pb.CompactionRequest{Revision: now(-1), Physical: true}),
		call(hashMethod, &pb.HashKVRequest{Revision: compacted(0)}),
		call(hashMethod, &pb.HashKVRequest{}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1]}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], Limit: 2, KeysOnly: true}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], Limit: 3, SortOrder: pb.RangeRequest_ASCEND}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], CountOnly: true, Serializable: true}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], Revision: compacted(-1)}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], SortOrder: pb.RangeRequest_DESCEND}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: everything[0], RangeEnd: everything[1], MinModRevision: 2}),
		call(kvService+"RangeStream", &pb.RangeRequest{}),
		call(kvService+"RangeStream", &pb.RangeRequest{Key: []byte("a"), SortTarget: pb.RangeRequest_MOD}),
	}}
}

// sizes returns a program with requests and values near the size limits.
func sizes() Program {
	const limit = 1536 << 10
	value := func(n int) Step { return put(&pb.PutRequest{Key: []byte("a"), Value: make([]byte, n)}) }
	long := func(n int) []byte { return make([]byte, n) }
	return Program{Name: "sizes", Steps: []Step{
		value(limit / 2), get("a"), value(limit - 100), get("a"), value(limit), value(limit + 1), value(2 << 20), value(2<<20 - 20), value(3 << 20),
		// No key and too large: which error wins?.
		put(&pb.PutRequest{Value: make([]byte, limit+1)}),
		rng(&pb.RangeRequest{Key: long(limit + 1)}),
		txn(&pb.TxnRequest{Success: []*pb.RequestOp{opRange(&pb.RangeRequest{Key: long(limit + 1)})}}),
		txn(&pb.TxnRequest{Success: []*pb.RequestOp{opDelete(&pb.DeleteRangeRequest{Key: long(limit + 1)})}}),
		del(&pb.DeleteRangeRequest{Key: long(limit + 1)}),
		value(limit - 8),
	}, Ruins: true} // the last put succeeds on only one server, so their states diverge
}

func memberSteps() []Step {
	add := func(learner bool, urls ...string) Step {
		return call(clusterService+"MemberAdd", &pb.MemberAddRequest{PeerURLs: urls, IsLearner: learner})
	}
	list := call(clusterService+"MemberList", &pb.MemberListRequest{Linearizable: true})
	steps := []Step{
		list,
		add(false), add(true), add(true, ""), add(true, "nonsense"), add(true, "ftp://127.0.0.1:1"), add(true, "http://127.0.0.1"),
		add(true, "http://127.0.0.1:1/path"), add(true, "http://:1"),
		add(true, "http://127.0.0.1:1"),
		list,
		add(true, "http://127.0.0.1:2"), // one learner is allowed
		add(true, "http://127.0.0.1:1"), // a second learner exceeds the limit
	}
	for _, id := range []uint64{0, 7, firstMember, firstMember + 1} {
		steps = append(steps, call(clusterService+"MemberPromote", &pb.MemberPromoteRequest{ID: id}))
	}
	return append(steps,
		call(clusterService+"MemberUpdate", &pb.MemberUpdateRequest{ID: 7, PeerURLs: []string{"http://127.0.0.1:3"}}),
		call(clusterService+"MemberUpdate", &pb.MemberUpdateRequest{ID: firstMember + 1, PeerURLs: []string{"http://127.0.0.1:3"}}),
		list,
		call(clusterService+"MemberRemove", &pb.MemberRemoveRequest{ID: 7}),
		call(clusterService+"MemberRemove", &pb.MemberRemoveRequest{ID: firstMember + 1}),
		call(clusterService+"MemberRemove", &pb.MemberRemoveRequest{ID: firstMember + 1}),
		call(clusterService+"MemberPromote", &pb.MemberPromoteRequest{ID: firstMember + 1}),
		call(clusterService+"MemberUpdate", &pb.MemberUpdateRequest{ID: firstMember + 1, PeerURLs: []string{"http://127.0.0.1:3"}}),
		list,
	)
}

func maintenanceSteps() []Step {
	return []Step{
		call(maintenanceService+"Status", &pb.StatusRequest{}),
		set("a", "1"),
		call(maintenanceService+"Status", &pb.StatusRequest{}),
		call(maintenanceService+"Hash", &pb.HashRequest{}),
		call(hashMethod, &pb.HashKVRequest{}),
		call(hashMethod, &pb.HashKVRequest{Revision: now(1)}),
		call(maintenanceService+"Defragment", &pb.DefragmentRequest{}),
		call(maintenanceService+"Snapshot", &pb.SnapshotRequest{}),
		call(maintenanceService+"MoveLeader", &pb.MoveLeaderRequest{}),
		call(maintenanceService+"MoveLeader", &pb.MoveLeaderRequest{TargetID: 7}),
		call(maintenanceService+"MoveLeader", &pb.MoveLeaderRequest{TargetID: firstMember}),
		call(maintenanceService+"Downgrade", &pb.DowngradeRequest{Action: pb.DowngradeRequest_VALIDATE, Version: "3.6.0"}),
		call(maintenanceService+"Alarm", &pb.AlarmRequest{}),
		call(maintenanceService+"Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE}),
		call(maintenanceService+"Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: firstMember, Alarm: pb.AlarmType_NOSPACE}),
		call("/grpc.health.v1.Health/Check", &healthpb.HealthCheckRequest{}),
		call("/grpc.health.v1.Health/Check", &healthpb.HealthCheckRequest{Service: "etcdserverpb.KV"}),
		call("/grpc.health.v1.Health/Check", &healthpb.HealthCheckRequest{Service: "nobody"}),
	}
}

func alarm(action pb.AlarmRequest_AlarmAction, member uint64, kind pb.AlarmType) Step {
	return call(maintenanceService+"Alarm", &pb.AlarmRequest{Action: action, MemberID: member, Alarm: kind})
}

// The writes function returns steps with reads and writes of every kind, to test which of them an
// alarm blocks.
func writes() []Step {
	return []Step{
		set("a", "2"), get("a"),
		rng(&pb.RangeRequest{Key: []byte("a"), Serializable: true}),
		del(&pb.DeleteRangeRequest{Key: []byte("z")}),
		txn(&pb.TxnRequest{Success: []*pb.RequestOp{opPut(&pb.PutRequest{Key: []byte("a"), Value: []byte("3")})}}),
		txn(&pb.TxnRequest{Success: []*pb.RequestOp{opDelete(&pb.DeleteRangeRequest{Key: []byte("z")})}}),
		txn(&pb.TxnRequest{Success: []*pb.RequestOp{opRange(&pb.RangeRequest{Key: []byte("a")})}}),
		txn(&pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_VERSION, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Version{Version: 99}}},
			Success: []*pb.RequestOp{opPut(&pb.PutRequest{Key: []byte("a"), Value: []byte("3")})},
		}),
		txn(&pb.TxnRequest{}),
		grant(77, 60), revoke(1), keepAlive(1), timeToLive(1, true), call(leaseService+"LeaseLeases", &pb.LeaseLeasesRequest{}),
		compact(&pb.CompactionRequest{Revision: now(0)}), compact(&pb.CompactionRequest{Revision: now(5)}),
		call(hashMethod, &pb.HashKVRequest{}), call(maintenanceService+"Status", &pb.StatusRequest{}),
		call(clusterService+"MemberList", &pb.MemberListRequest{}),
		watch(0, &pb.WatchCreateRequest{Key: []byte("a")}),
	}
}

// spaceSteps returns steps that raise the NOSPACE alarm manually.
func spaceSteps() []Step {
	steps := []Step{set("a", "1"), grant(1, 60), alarm(pb.AlarmRequest_ACTIVATE, firstMember, pb.AlarmType_NOSPACE)}
	steps = append(steps, writes()...)
	return append(steps, alarm(pb.AlarmRequest_GET, 0, pb.AlarmType_NONE),
		alarm(pb.AlarmRequest_DEACTIVATE, firstMember, pb.AlarmType_NOSPACE),
		alarm(pb.AlarmRequest_DEACTIVATE, firstMember, pb.AlarmType_NOSPACE), set("a", "4"))
}

// authSteps returns steps that test authentication. They change users and roles, both with
// authentication enabled and with it disabled. They also send permitted and forbidden requests as
// three users.
func authSteps() []Step {
	ask := func(method string, r proto.Message) Step { return call(authService+method, r) }
	login := func(user, password string) Step {
		return ask("Authenticate", &pb.AuthenticateRequest{Name: user, Password: password})
	}
	grant := func(role, key, end string, kind authpb.Permission_Type) Step {
		p := &authpb.Permission{Key: []byte(key), RangeEnd: []byte(end), PermType: kind}
		return ask("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: p})
	}
	addUser := func(name, password string, without bool) Step {
		return ask("UserAdd", &pb.AuthUserAddRequest{Name: name, Password: password, Options: &authpb.UserAddOptions{NoPassword: without}})
	}
	status := ask("AuthStatus", &pb.AuthStatusRequest{})
	steps := []Step{
		status, ask("AuthDisable", &pb.AuthDisableRequest{}), ask("AuthEnable", &pb.AuthEnableRequest{}), login("root", "x"),
		ask("UserList", &pb.AuthUserListRequest{}), ask("RoleGet", &pb.AuthRoleGetRequest{Role: "nobody"}), status,

		addUser("root", "r", false), addUser("root", "r", false), addUser("", "x", false), ask("AuthEnable", &pb.AuthEnableRequest{}),
		ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}), ask("RoleGet", &pb.AuthRoleGetRequest{Role: "root"}),
		ask("RoleAdd", &pb.AuthRoleAddRequest{Name: "root"}), ask("RoleGet", &pb.AuthRoleGetRequest{Role: "root"}),
		addUser("alice", "a", false), addUser("bob", "b", false), addUser("cert", "", true),
		ask("RoleAdd", &pb.AuthRoleAddRequest{Name: "app"}), ask("RoleAdd", &pb.AuthRoleAddRequest{Name: "app"}), ask("RoleAdd", &pb.AuthRoleAddRequest{}),
		grant("app", "a", "c", authpb.Permission_READWRITE), grant("app", "c", "e", authpb.Permission_READ), grant("app", "x", "", authpb.Permission_WRITE),
		grant("app", "a", "c", authpb.Permission_READWRITE), grant("app", "", "", authpb.Permission_READ), grant("app", "d", "b", authpb.Permission_READ),
		grant("none", "a", "", authpb.Permission_READ), ask("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "app"}),
		ask("RoleGet", &pb.AuthRoleGetRequest{Role: "app"}), ask("RoleList", &pb.AuthRoleListRequest{}), ask("UserList", &pb.AuthUserListRequest{}),
		ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "alice", Role: "app"}), ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "alice", Role: "app"}),
		ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "alice", Role: "none"}), ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "none", Role: "app"}),
		ask("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "app"}), ask("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "alice", Role: "app"}),
		ask("UserGet", &pb.AuthUserGetRequest{Name: "alice"}), ask("UserGet", &pb.AuthUserGetRequest{Name: "none"}), status,
		set("a", "1"), set("z", "1"), call(grantMethod, &pb.LeaseGrantRequest{ID: 5, TTL: 600}), call(grantMethod, &pb.LeaseGrantRequest{ID: 6, TTL: 600}),
		put(&pb.PutRequest{Key: []byte("z/leased"), Lease: 5}), ask("AuthEnable", &pb.AuthEnableRequest{}), ask("AuthEnable", &pb.AuthEnableRequest{}), status,
		login("alice", "wrong"), login("none", "x"), login("cert", ""), login("alice", "a"), login("bob", "b"), login("root", "r"),
	}
	steps = append(steps, accessProbes()...)
	for _, user := range []string{"bob", "alice", "root"} {
		steps = append(steps, as(user, accessProbes()...)...)
	}
	steps = append(steps, as("root",
		ask("UserDelete", &pb.AuthUserDeleteRequest{Name: "root"}), ask("RoleDelete", &pb.AuthRoleDeleteRequest{Role: "root"}),
		ask("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}), ask("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "bob", Role: "app"}),
		ask("RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("a")}),
		ask("RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("a"), RangeEnd: []byte("c")}),
	)...)
	steps = append(steps, as("alice", get("a"), get("c"))...)
	steps = append(steps, as("root", ask("UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "alice", Password: "new"}),
		ask("UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "none", Password: "new"}))...)
	steps = append(steps, as("alice", get("c"))...)
	steps = append(steps, login("alice", "a"), login("alice", "new"))
	steps = append(steps, as("alice", get("c"))...)
	steps = append(steps, as("root", ask("RoleDelete", &pb.AuthRoleDeleteRequest{Role: "app"}), ask("UserGet", &pb.AuthUserGetRequest{Name: "alice"}))...)
	steps = append(steps, as("alice", get("c"))...)
	steps = append(steps, as("root", ask("UserDelete", &pb.AuthUserDeleteRequest{Name: "alice"}), ask("UserDelete", &pb.AuthUserDeleteRequest{Name: "alice"}))...)
	steps = append(steps, as("alice", get("c"))...)
	steps = append(steps, as("root", ask("AuthDisable", &pb.AuthDisableRequest{}))...)
	return append(steps, status, get("z"), login("root", "r"))
}

// accessProbes returns the requests that each user attempts.
func accessProbes() []Step {
	compare := &pb.Compare{Key: []byte("z"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 1}}
	nested := &pb.TxnRequest{Failure: []*pb.RequestOp{opTxn(&pb.TxnRequest{Success: []*pb.RequestOp{opRange(&pb.RangeRequest{Key: []byte("z")})}})}}
	return []Step{
		get("a"), get("z"), rng(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("e")}), rng(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("f")}),
		rng(&pb.RangeRequest{Key: []byte("b"), RangeEnd: []byte("a")}), rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1]}),
		set("a", "2"), set("c", "2"), set("x", "2"), put(&pb.PutRequest{Key: []byte("x"), Value: []byte("3"), PrevKv: true}),
		put(&pb.PutRequest{Key: []byte("a"), Value: []byte("4"), Lease: 5}), put(&pb.PutRequest{Key: []byte("a"), Value: []byte("4"), Lease: 6}),
		del(&pb.DeleteRangeRequest{Key: []byte("x"), PrevKv: true}), del(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("d")}),
		txn(&pb.TxnRequest{Compare: []*pb.Compare{compare}}), txn(nested), txn(&pb.TxnRequest{Success: []*pb.RequestOp{opPut(&pb.PutRequest{Key: []byte("b")})}}),
		timeToLive(5, false), timeToLive(5, true), timeToLive(6, true), revoke(99), call(leaseService+"LeaseLeases", &pb.LeaseLeasesRequest{}),
		call(clusterService+"MemberList", &pb.MemberListRequest{}), call(clusterService+"MemberRemove", &pb.MemberRemoveRequest{ID: 1}),
		call(maintenanceService+"Defragment", &pb.DefragmentRequest{}), alarm(pb.AlarmRequest_GET, 0, pb.AlarmType_NONE),
		compact(&pb.CompactionRequest{Revision: 1}), call(authService+"AuthStatus", &pb.AuthStatusRequest{}), call(authService+"UserList", &pb.AuthUserListRequest{}),
		call(authService+"UserGet", &pb.AuthUserGetRequest{Name: "alice"}), call(authService+"RoleGet", &pb.AuthRoleGetRequest{Role: "app"}),
		call(authService+"RoleAdd", &pb.AuthRoleAddRequest{Name: "app"}),
	}
}

func lockSteps() []Step {
	lead := func(rev int64) *v3electionpb.LeaderKey {
		return &v3electionpb.LeaderKey{Name: []byte("e"), Key: []byte("e/5"), Rev: rev, Lease: 5}
	}
	ask := func(method string, r proto.Message) Step { return call(electionService+method, r) }
	return []Step{
		grant(5, 600), grant(6, 600),
		call(lockService+"Lock", &v3lockpb.LockRequest{Name: []byte("l"), Lease: 5}),
		// Acquire the lock again with the same lease.
		call(lockService+"Lock", &v3lockpb.LockRequest{Name: []byte("l"), Lease: 5}),
		call(lockService+"Lock", &v3lockpb.LockRequest{Name: []byte("l"), Lease: 99}),
		call(lockService+"Unlock", &v3lockpb.UnlockRequest{Key: []byte("l/5")}),
		call(lockService+"Unlock", &v3lockpb.UnlockRequest{Key: []byte("l/5")}),
		call(lockService+"Lock", &v3lockpb.LockRequest{Name: []byte("l"), Lease: 6}),
		ask("Leader", &v3electionpb.LeaderRequest{Name: []byte("e")}),
		ask("Campaign", &v3electionpb.CampaignRequest{Name: []byte("e"), Lease: 99, Value: []byte("me")}),
		ask("Campaign", &v3electionpb.CampaignRequest{Name: []byte("e"), Lease: 5, Value: []byte("me")}),
		ask("Leader", &v3electionpb.LeaderRequest{Name: []byte("e")}),
		ask("Observe", &v3electionpb.LeaderRequest{Name: []byte("e")}),
		ask("Proclaim", &v3electionpb.ProclaimRequest{Leader: lead(7), Value: []byte("again")}),
		ask("Proclaim", &v3electionpb.ProclaimRequest{Leader: lead(now(0)), Value: []byte("again")}),
		ask("Proclaim", &v3electionpb.ProclaimRequest{Value: []byte("again")}),
		ask("Leader", &v3electionpb.LeaderRequest{Name: []byte("e")}),
		ask("Resign", &v3electionpb.ResignRequest{}),
		ask("Resign", &v3electionpb.ResignRequest{Leader: lead(now(-1))}),
		ask("Resign", &v3electionpb.ResignRequest{Leader: lead(now(0))}),
		ask("Leader", &v3electionpb.LeaderRequest{Name: []byte("e")}),
		rng(&pb.RangeRequest{Key: everything[0], RangeEnd: everything[1]}),
	}
}

func unknownSteps() []Step {
	var none proto.Message = &emptypb.Empty{}
	return []Step{
		call(kvService+"Nothing", none), call("/etcdserverpb.Nobody/Nothing", none), call("/nonsense", none), call("nonsense", none), call("/a/b/c", none),
		call("/v3lockpb.Lock/Unlock", none), call("/v3electionpb.Election/Leader", none),
		// This Mangle seed makes the request invalid.
		{Method: kvService + "Put", Request: &pb.PutRequest{Key: []byte("abc"), Value: []byte("abcd")}, Mangle: 103},
	}
}

// metadataSteps returns requests that carry gRPC metadata.
func metadataSteps() []Step {
	with := func(s Step, key, value string) Step {
		s.Meta = [2]string{key, value}
		return s
	}
	var steps []Step
	for _, line := range [][2]string{
		{"hasleader", "true"},
		{"hasleader", "false"},
		{"client-api-version", "3.7.3"},
		{"client-api-version", ""},
		{"token", "nonsense"},
		{"authorization", "nonsense"},
	} {
		steps = append(steps, with(get("a"), line[0], line[1]), with(set("a", "1"), line[0], line[1]))
	}
	return steps
}
