package topic

import (
	"reflect"
	"testing"

	"github.com/musterhq/muster/sdk"
)

func TestTrimmingDoesNotRevisitDeletedMessages(t *testing.T) {
	p := &Topic{prefix: "t/", tail: tail{Seq: 9000, Cut: 8001}}
	ops := p.advance(tail{Seq: 9002, Cut: 8003}, nil)
	want := sdk.OpDelete(p.log(8001), sdk.WithRange(p.log(8003)))
	if got := ops[len(ops)-1]; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
