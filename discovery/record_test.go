package discovery

import (
	"encoding/json"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMain(m *testing.M) {
	slot.LiftLimit()
	goleak.VerifyTestMain(m)
}

func TestEveryFieldOfAnInstanceReachesItsRecordAndReturns(t *testing.T) {
	// These types lack MarshalJSON, so encoding/json copies their fields by name.
	type (
		plainInstance Instance
		plainRecord   registry.Instance
	)
	for seed := range int64(20) {
		v, _ := quick.Value(reflect.TypeFor[Instance](), rand.New(rand.NewSource(seed)))
		in := v.Interface().(Instance)
		in.Endpoints = append(in.Endpoints, Endpoint{})

		var want plainRecord
		must.Do(t, json.Unmarshal(must.Get(json.Marshal(plainInstance(in))), &want))
		record := in.record()
		if !reflect.DeepEqual(plainRecord(record), want) {
			t.Fatalf("seed %d: the record is %+v, want %+v", seed, plainRecord(record), want)
		}
		if back := instanceOf(record); !reflect.DeepEqual(back, in) {
			t.Fatalf("seed %d: got %+v back, want %+v", seed, back, in)
		}
	}
}

func TestConstantsHaveTheRegistrysNumbers(t *testing.T) {
	got := StatusUnknown.String() + " " + StatusPassing.String() + " " + StatusWarning.String() + " " +
		StatusCritical.String() + " " + StateStarting.String() + " " + StateUp.String() + " " + StateDraining.String()
	if want := "UNKNOWN PASSING WARNING CRITICAL STARTING UP DRAINING"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
