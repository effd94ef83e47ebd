package config_test

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestOpenNeedsAValidValueButAllowsUnknownFields(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		r.put("{")
		for name, want := range map[string]error{
			key: config.ErrInvalidValue, "missing": config.ErrNoValue, "a#b": sdk.ErrInvalid, "": sdk.ErrInvalid,
		} {
			_, err := config.Open(r.Context(), config.Config[limits]{Client: r.client, Key: name})
			r.wantErr(err, want)
		}

		r.put(`{"Rate":2,"Burst":3}`)
		r.open(r.client, nil)
		r.want("value", r.readers[0].Get(), "{2}")
		r.want("readers", len(r.status().Readers), "1")
	})
}

func TestPublishRepairsARejectedStoredValue(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		r.open(r.client, refuseRate2)
		r.put("{")
		r.wantErr(r.readers[0].Err(), config.ErrInvalidValue)
		r.want("report", r.status().Readers[0].Error, "unexpected end of JSON input")

		r.wantWithdrawn(rate2, "too high")
		r.wantApplied("[1 2 1] [1]")

		must.Get(r.publish(rate3))
		<-time.After(time.Second)
		r.wantErr(r.readers[0].Err(), nil)
		r.want("report", r.status().Readers[0].Error, "")
	})
}

func TestDeletingTheKeyEndsItsOffer(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		r.interrupt(1)
		must.Get(r.client.Delete(r.Context(), key))
		<-time.After(time.Second)
		r.wantErr(r.readers[0].Err(), config.ErrNoValue)
		r.wantApplied("[1 2 1]")
	})
}

func TestAReaderFollowsTheKeyUntilItIsGrantedAccess(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		r.client = r.member.EnableAuth(r.T, "app")
		r.publisher = r.client
		membertest.Grant(r.T, r.client, "app", authpb.Permission_READ, "app/")
		r.open(r.member.Login(r.T, "app"), nil)
		r.put(rate2)
		r.wantApplied("[1 2]")

		<-time.After(time.Minute)
		membertest.Grant(r.T, r.client, "app", authpb.Permission_READ, configrecord.Offers+"app/")
		membertest.Grant(r.T, r.client, "app", authpb.Permission_READWRITE, configrecord.Reports+"app/")
		<-time.After(11 * time.Second)
		must.Get(r.publish(rate3))
		r.wantApplied("[1 2 3]")
	})
}

func TestAnIdleReaderOnlyRenewsItsLease(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		c, wire := recipetest.Wired(r.T, r.member.Dial)
		r.open(c, nil)
		wire.Count("")
		<-time.After(time.Minute)
		r.want("calls", wire.Count("Txn|Put|Range app|LeaseGrant"), "0")
		r.want("readers", len(r.status().Readers), "1")
	})
}

func TestAReaderReplacesItsDeletedReport(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		must.Get(r.client.Delete(r.Context(), configrecord.Root, sdk.WithPrefix()))
		<-time.After(time.Second)
		r.want("readers", len(r.status().Readers), "1")
	})
}

func TestAReaderStartsWithoutAQuorum(t *testing.T) {
	cluster := mustertest.Start(t, 2)
	c := cluster.Open(sdk.Config{Endpoints: cluster.Endpoints()[:1]})
	must.Get(c.Put(t.Context(), key, []byte(rate1)))
	cluster.Kill(1)

	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	v := must.Get(config.Open(ctx, config.Config[limits]{Client: c, Key: key}))
	defer v.Close()
	if got := v.Get().Rate; got != 1 {
		t.Errorf("got rate %d, want 1", got)
	}
}
