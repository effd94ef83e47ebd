package consul

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

func TestACopyReportsHowAServiceDiffersFromItsFile(t *testing.T) {
	const ports = `{"Ports":[{"Name":"a","Port":1},{"Name":"b","Port":2,"Default":true}]}`
	inBubble(t, func(r *rig) {
		for _, c := range []struct {
			file, consul, want string
			registered         bool
		}{
			{file: `{"Tags":["a"]}`, consul: `{"Tags":["b"]}`, want: `tags ["b"] instead of ["a"]`},
			{file: `{"Tags":["a"]}`, consul: `{"Tags":null}`, want: "tags []"},
			{file: `{"Port":1}`, consul: `{"Port":2}`, want: "port 2 instead of 1"},
			{file: `{"Port":1}`, consul: `{"Port":2}`, want: "port 2 instead of 1", registered: true},
			{file: `{}`, consul: `{"Address":"10.0.0.2"}`, want: `address "10.0.0.2"`},
			{file: `{"Address":"10.0.0.2"}`, consul: `{}`, want: `address ""`},
			{file: `{"Address":"10.0.0.2"}`, consul: `{"Address":"db"}`, want: `address "db"`},
			{file: `{}`, consul: `{"Meta":{"a":"b"}}`, want: "meta", registered: true},
			{file: `{}`, consul: `{"Weights":{"Passing":3}}`, want: "weight 3", registered: true},

			{file: `{"EnableTagOverride":true}`, consul: `{"EnableTagOverride":true,"Tags":[]}`},
			{file: `{"Tags":["b","","A","b"]}`, consul: `{"Tags":["","A","b"]}`},
			{file: `{"Port":1}`, consul: `{"Port":1,"Address":"127.0.0.1"}`},
			{file: `{"Port":1,"Address":"127.0.0.1"}`, consul: `{"Port":1}`},
			{file: `{"Port":1,"Address":"http://db:2"}`, consul: `{"Port":1,"Address":"http://db:2"}`},
			{file: `{"Port":1,"Address":"DB.example."}`, consul: `{"Port":1,"Address":"DB.example."}`},
			{file: `{"Port":1,"Address":"FD00:0::1"}`, consul: `{"Port":1,"Address":"FD00:0::1"}`},
			{file: `{"SocketPath":"/a"}`, consul: `{"SocketPath":"/a"}`},
			{file: ports, consul: ports},
			{file: `{"Port":1}`, consul: `{"Port":1}`, registered: true},
			{file: `{"Port":1}`, consul: `null`},
		} {
			var s consuljson.Service
			must.Get(0, json.Unmarshal([]byte(c.file), &s))
			s.ID, s.Name = "DB_1", "db"
			must.Get(0, r.cfg.Registrar.Set(filesSource, []registrar.ServiceConfig{must.Get(s.Config())}))
			r.pass(time.Second)

			o := consuldef.Original{Incomplete: !c.registered, Definition: []byte(c.consul)}
			o.Kind, o.Service = consuldef.KindService, s.ID
			if c.registered {
				o.Written = time.Now()
			}
			if got := r.copyAll(o); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
				r.Errorf("%+v: got %q", c, got)
			}
		}
	})
}
