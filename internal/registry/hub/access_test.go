package hub_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func (r rig) grant(role string, prefixes ...string) {
	r.Helper()
	membertest.Grant(r.T, r.client, role, authpb.READ, prefixes...)
}

// withUsers returns a rig whose client is root.
func (r rig) withUsers(names ...string) rig {
	r.client = r.member.EnableAuth(r.T, names...)
	return r
}

// shopPrefixes returns what following the namespace "shop" needs, except for the hosts' addresses.
func shopPrefixes() []string {
	return []string{
		registry.NodeOverrideKey(""), registry.SuspectMark, registry.Prefix + "inst/shop/",
		registry.Prefix + "health/shop/", registry.Prefix + "ovr/shop/", registry.Prefix + "svc/shop/",
	}
}

func TestServiceIsRefusedWithoutTheAddressesOfHosts(t *testing.T) {
	withMember(t, func(r rig) {
		r = r.withUsers("shop")
		r.grant("shop", shopPrefixes()...)
		shop := service("shop", "web")
		f := r.follow(r.member.Login(r.T, "shop"), shop)
		if d := f.topics[shop].denied; d == nil || !d.Forbidden || !strings.Contains(d.Reason, hostrecord.AddressPrefix) {
			r.Errorf("the refusal is %+v", d)
		}
	})
}

func TestAliasIsWithheldWhileItsHolderIsHidden(t *testing.T) {
	withMember(t, func(r rig) {
		r = r.withUsers("shop")
		r.grant("shop", append(shopPrefixes(), hostrecord.AddressPrefix)...)
		c := r.member.Login(r.T, "shop")
		open := r.follow(c, baseTopic)
		// Each write makes a claim the youngest.
		for i, step := range []struct{ ns, name, want string }{
			{"secret", "pay", ""},
			{"shop", "a", ""},
			{"shop", "b", ""},
			{"secret", "pay", "a"},
			{"shop", "a", "b"},
			{"shop", "b", ""},
		} {
			r.put(registry.ServiceKey(step.ns, step.name), (&registry.Service{Aliases: []string{"payments"}}).Encode())
			must.Do(r, open.sync())
			for _, f := range []*replica{open, r.follow(c, baseTopic)} {
				var got string
				for key := range f.topics[baseTopic].records {
					if key.Kind == follow.Alias {
						got += key.Svc
					}
				}
				if got != step.want {
					r.Errorf("step %d: the alias is claimed by %q, want %q", i, got, step.want)
				}
			}
		}
	})
}

func TestCallerSeesOnlyWhatItMayRead(t *testing.T) {
	withMember(t, func(r rig) {
		shop, in := service("shop", "web"), instance("shop", "web", "a")
		r.register(instance("default", "web", "a"), in)
		r.put(hostrecord.AddressPrefix+in.Node, hostrecord.Encode(hostrecord.Address{Addr: "192.0.2.9"}))
		for _, ns := range []string{"default", "shop"} {
			r.put(registry.ServiceKey(ns, "web"), (&registry.Service{Aliases: []string{"www." + ns}}).Encode())
		}
		r.put(linkstate.NameKey, []byte("us"))
		r.put(linkstate.CursorKey("eu"), linkstate.Cursor{Heard: time.Now()}.Encode())
		r.put(linkstate.Key("eu", in.Ref().InstanceKey()), in.Encode())
		r = r.withUsers("local", "shop", "nobody")
		r.grant("local", registry.Prefix)
		r.grant("shop", append(shopPrefixes(), hostrecord.AddressPrefix)...)

		node, farNames := follow.Topic{Kind: follow.NodeTopic, Name: in.Node}, follow.Topic{Kind: follow.NamesTopic, DC: "eu"}
		topics := []follow.Topic{baseTopic, shop, web, node, farNames}
		const denied = -1
		users := []struct {
			name     string
			records  []int // of each topic
			hostAddr string
			f        *replica
		}{
			{name: "root", records: []int{5, 3, 2, 3, 1}, hostAddr: "192.0.2.9"},
			{name: "local", records: []int{4, 2, 2, 3, denied}, hostAddr: "192.0.2.9"},
			{name: "shop", records: []int{2, 2, denied, denied, denied}, hostAddr: "192.0.2.9"},
		}
		for i := range users {
			users[i].f = r.follow(r.member.Login(r.T, users[i].name), topics...)
		}
		check := func() {
			for _, u := range users {
				must.Do(r, u.f.sync())
				for i, topic := range topics {
					s := u.f.topics[topic]
					got := len(s.records)
					if s.denied != nil && s.denied.Forbidden && strings.Contains(s.denied.Reason, "/muster/") {
						got = denied
					}
					if got != u.records[i] {
						r.Errorf("%s has %d records of %v, want %d", u.name, got, topic, u.records[i])
					}
				}
				if got := u.f.topics[shop].records[follow.Key{Kind: follow.Instance, NS: "shop", Svc: "web", ID: "a"}].Addr; got != u.hostAddr {
					r.Errorf("%s sees the host's address %q", u.name, got)
				}
				if c := u.f.last.Cluster; c.Filtered != (u.name == "shop") || c.LinksKnown != (u.name == "root") || c.LinksKnown != (len(c.Links) > 0) {
					r.Errorf("%s sees the cluster %+v", u.name, c)
				}
			}
		}
		check()

		// Changes are filtered in the same way.
		r.register(instance("secret", "web", "a"))
		r.put(linkstate.Key("eu", registry.ServiceKey("shop", "web")), []byte("{}"))
		users[0].records, users[1].records = []int{6, 4, 2, 4, 1}, []int{5, 2, 2, 4, denied}
		check()

		for want, c := range map[error]*sdk.Client{sdk.ErrPermissionDenied: r.member.Login(r.T, "nobody"), sdk.ErrUnauthenticated: r.member.Client(r.T)} {
			f := newReplica()
			err := f.connect(r.Context(), c.Conn())
			if err == nil {
				err = r.failure(f)
			}
			if !errors.Is(err, want) {
				r.Errorf("%v, want %v", err, want)
			}
		}
	})
}

func TestOpenStreamOutlivesItsTokenAndUnrelatedRoleChanges(t *testing.T) {
	withMember(t, func(r rig) {
		r = r.withUsers("alice", "bob")
		r.grant("alice", registry.Prefix)
		f := r.follow(r.member.Login(r.T, "alice"), web)
		for began := time.Now(); time.Since(began) < 6*time.Minute; { // tokens last 5 minutes
			must.Do(r, f.next())
		}
		before := f.last.Auth
		r.grant("bob", "/other/")
		changed := time.Now()
		must.Do(r, f.next())
		if !f.last.Auth.Enabled || f.last.Auth.Revision <= before.Revision || time.Since(changed) > time.Second {
			r.Errorf("%v after a role change, the epoch is %+v; it was %+v", time.Since(changed), f.last.Auth, before)
		}
		r.register(instance("default", "web", "a"))
		must.Do(r, f.subscribe(baseTopic))
		must.Do(r, f.sync())
		if len(f.topics[web].records) != 1 || len(f.topics[baseTopic].records) != 1 {
			r.Errorf("the stream no longer works: %+v", f.last)
		}
	})
}

func TestStreamEndsBeforeItRevealsAChangeAfterARevocation(t *testing.T) {
	withMember(t, func(r rig) {
		anonymous := r.follow(r.client, web)
		r = r.withUsers("revoked", "deleted", "password")
		r.register(instance("default", "web", "first"))
		err := r.failure(anonymous)
		if len(anonymous.topics[web].records) != 0 {
			r.Errorf("an anonymous stream was sent a change after users were enabled, and ended with %v", err)
		}
		ctx, auth := r.Context(), pb.NewAuthClient(r.client.Conn())
		for name, revoke := range map[string]func() (any, error){
			"revoked": func() (any, error) {
				return auth.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{
					Role: "revoked", Key: []byte(registry.Prefix), RangeEnd: []byte(sdk.PrefixEnd(registry.Prefix)),
				})
			},
			"deleted": func() (any, error) { return auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "deleted"}) },
			"password": func() (any, error) {
				return auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "password", Password: "another"})
			},
		} {
			r.grant(name, registry.Prefix, registry.SuspectMark)
			f := r.follow(r.member.Login(r.T, name), web)
			before := f.topics[web].digest
			_, err := revoke()
			must.Do(r, err)
			r.register(instance("default", "web", name))
			if err := r.failure(f); status.Code(err) != codes.Unavailable || f.topics[web].digest != before {
				r.Errorf("%s: the stream ends with %v, and has %d instances", name, err, len(f.topics[web].records))
			}
		}
	})
}
