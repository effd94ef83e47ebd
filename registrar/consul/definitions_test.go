package consul

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// stored returns the only instance of a service.
func (r *rig) stored(service string) registry.Instance {
	r.Helper()
	return r.cfg.Catalog.Snapshot().Service(registry.DefaultNamespace, service).WithWorkers()[0].Instance
}

func TestAnyAddressIsReturnedAsGiven(t *testing.T) {
	inBubble(t, func(r *rig) {
		for address, host := range map[string]string{
			"http://10.0.0.7": "10.0.0.7", "https://db.example.com:80/v1": "db.example.com", "10.0.0.7:80": "10.0.0.7", "[fd00::7]": "fd00::7",
			"jdbc:postgresql://10.0.0.7:80/db": "10.0.0.7", "unix://tmp/a.sock": "",
			"10.0.0.7:81": "", "unix:///run/db.sock": "", "two words": "", "fe80::1%eth0": "", "10.0.0.256": "", "http://0.0.0.0": "",
		} {
			definition := fmt.Sprintf(`"Address":%q,"Port":80,"TaggedAddresses":{"wan":{"Address":"192.0.2.1","Port":80}}`, address)
			r.do(`PUT agent/service/register {"Name":"own",` + definition + "}").is(200)
			r.do(`PUT catalog/register {"Node":"e1","Address":"https://e1.example.com/","Service":{"Service":"external",` + definition + "}}").is(200)
			shown := []string{fmt.Sprintf(`"Address":%q`, address), `"Port":80,"Weights"`, `"wan":{"Address":"192.0.2.1","Port":80}`}
			r.do("GET agent/service/own").is(200, append(shown, `"Datacenter":"dc1"`)...)
			for _, service := range []string{"own", "external"} {
				r.do("GET health/service/"+service+"?passing").is(200, shown...)
				// These names are part of the stored format.
				in := r.stored(service)
				if unlisted := in.Worker && in.Addr == "" && strings.Contains(string(in.Encode()), `"state":"UNLISTED_UP"`) && !strings.Contains(string(in.Encode()), `"consul":`); unlisted != (host == "") || !unlisted && in.Endpoints[0].Addr != host {
					r.Errorf("%s is stored as %s; want the host %q", address, in.Encode(), host)
				}
			}
		}
		r.do("GET catalog/node/e1").is(200, `"Address":"https://e1.example.com/"`)
		checked := registration{Service: consuljson.Service{Name: "db", ID: "db", Address: "10.0.0.7:81", Port: 80}.With(consuljson.Check{CheckID: "c", TCP: "10.0.0.7:81"})}
		if _, err := r.cfg.Registrar.Vet(Source, must.Get(checked.config())); err != nil {
			r.Errorf("a check of the host that the address names: %v", err)
		}
		for _, address := range []string{"a\nb", "0.0.0.0", "[::]", strings.Repeat("x", 2000)} {
			r.do(fmt.Sprintf(`PUT agent/service/register {"Name":"own","Address":%q}`, address)).is(400, "address: ")
		}
	})
}

func TestPortsAndLocalityAreReturnedAsGiven(t *testing.T) {
	inBubble(t, func(r *rig) {
		const ports = `"Ports":[{"Name":"query","Port":1,"Default":false},{"Name":"Web_UI","Port":2,"Default":true},{"Name":"grpc","Port":3,"Default":false}]`
		const locality = `"Locality":{"Region":"eu","Zone":"eu-1"}`
		r.do(`PUT agent/service/register {"Name":"own",` + ports + "," + locality + "}").is(200)
		r.do(`PUT catalog/register {"Node":"e1","Address":"10.0.1.1",` + locality + `,"Service":{"Service":"external",` + ports + "}}").is(200)
		for _, service := range []string{"own", "external"} {
			r.do("GET health/service/"+service).is(200, `"Port":2,`+ports, locality, `!"zone"`)
			if in := r.stored(service); in.Endpoints[0].Port != 2 || in.Endpoints[2].Name != "query" || in.Locality.Zone != "eu-1" {
				r.Errorf("%s is stored as %s", service, in.Encode())
			}
		}
		r.do("GET catalog/service/own").is(200, `"ServicePort":2`, `"ServiceLocality":{"Region":"eu"`)
		r.do(`PUT agent/service/register {"Name":"a","Ports":[{"Name":"a","Port":1,"Default":true},{"Name":"b","Port":2,"Default":true}]}`).is(400, "only one")
	})
}
