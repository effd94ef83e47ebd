package consulview

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestServiceShowsTheDefaultPortAndEachNameOnce(t *testing.T) {
	s := serviceOf(&catalog.InstanceView{Instance: registry.Instance{Svc: "pbx", Endpoints: []registry.Endpoint{
		{Name: "admin", Port: 90}, {Name: "sip", Proto: "udp", Port: 5061}, {Name: "sip", Port: 5060},
	}}})
	if want := []Port{{"admin", 90, false}, {"sip", 5060, true}}; s.Port != 5060 || !slices.Equal(s.Ports, want) {
		t.Errorf("got %d and %v, want 5060 and %v", s.Port, s.Ports, want)
	}
}
