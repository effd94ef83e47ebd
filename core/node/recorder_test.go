package node

import (
	"log/slog"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
)

func TestHistoryCostsAnOrdinaryPutNoAllocation(t *testing.T) {
	body, err := proto.Marshal(&pb.PutRequest{Key: []byte("/app/k"), Value: []byte("v")})
	if err != nil {
		t.Fatal(err)
	}
	entry, _ := machine.AppendCommand(machine.AppendEntryHeader(nil), &machine.Command{Kind: machine.Put, Body: body})
	allocations := func(r *Recorder) float64 {
		m, err := machine.New(machine.Config{})
		if err != nil {
			t.Fatal(err)
		}
		a, index := &Applier{Machine: m, Hub: discardHub{}, Self: 1, Recorder: r}, uint64(0)
		return testing.AllocsPerRun(1000, func() {
			index++
			if _, err := a.applyCommands(index, 1, entry, nil); err != nil {
				t.Fatal(err)
			}
		})
	}

	log := history.New(history.DefaultRetention, slog.New(slog.DiscardHandler))
	defer log.Close()
	plain := allocations(nil)
	if got := allocations(&Recorder{Log: log, Prefixes: []string{"/config/"}}); got != plain {
		t.Errorf("got %v allocations with a history, and %v without", got, plain)
	}
	if got := allocations(&Recorder{Log: log, Prefixes: []string{"/app/"}}); got == plain {
		t.Error("the put of a chosen key was not recorded")
	}
}
