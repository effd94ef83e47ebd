//go:build unix

package template

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestErrorsDoNotQuoteValues(t *testing.T) {
	inBubble(t, "good", func(r *rig) {
		r.start()
		r.expect("good", "current")
		r.put("text", "hunter2@(@")
		r.put("encoded", "aHVudGVyMg==")
		r.put("yaml", "a: *hunter2")
		r.put("json", `{"a": {"b": "hunter2"}}`)
		for _, text := range []string{
			`{{key "text" | parseInt}}`, `{{key "text" | parseUint}}`, `{{key "text" | parseFloat}}`, `{{key "text" | parseBool}}`,
			`{{key "yaml" | parseYAML}}`, `{{regexMatch (key "text") ""}}`, `{{regexReplaceAll (key "text") "" ""}}`,
			`{{range key "text"}}{{end}}`, `{{range (key "json" | parseJSON).a.b}}{{end}}`, `{{$j := key "json" | parseJSON}}{{eq $j $j}}`,
			`{{service (key "text")}}`, `{{key (key "text")}}`, `{{executeTemplate (key "text")}}`,
			`{{key (printf "tok/%s_x" (key "text"))}}`, `{{safeLs (key "text" | trimSuffix "@")}}`,
			`{{key (key "encoded" | base64Decode)}}`, `{{service (printf "a@%s" (key "encoded" | base64Decode))}}`,
			`{{define "t"}}{{range .}}{{end}}{{end}}{{executeTemplate "t" (key "text")}}`,
		} {
			r.file.Contents = text
			r.start()
			r.expect("good", "")
			if s := r.renderer.Load().Status()[0]; s.State == stateCurrent || strings.Contains(s.Reason, "hunter2") {
				r.Errorf("%s: %s: %s", text, s.State, s.Reason)
			}
		}
	})
}

func TestACommandsOutputDoesNotQuoteValues(t *testing.T) {
	read := map[span][]sdk.KV{{}: {{Value: []byte(`{"password": "hunter2"}`)}, {Value: []byte("s3cr3t-token\n")}, {Value: []byte("on")}}}
	r := redactor{must.Get(parse("", `listen {{key "a"}}`)), read, []byte("listen aHVudGVyMg==")}
	got := hideSecrets(`listen: unknown "hunter2". on line 3: url/x_s3cr3t-token/x aHVudGVyMg==`, r)
	if want := `listen: unknown "[value]". on line 3: url/[value]/x [value]==`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAnInstanceAddsNoLineAndTakesNoOtherName(t *testing.T) {
	const fields = `{{range service "web"}}{{.ID}} {{.Name}} {{.Node}} {{.Address}} {{.Tags}} {{.Version}} {{.Ports}} {{.NodeMeta}} {{.ServiceMeta}}` +
		`{{.NodeTaggedAddresses.wan}};{{end}}{{range services}}{{.Name}} {{.Tags}};{{end}}`
	inBubble(t, fields, func(r *rig) {
		for _, in := range []registry.Instance{
			{ID: "web1", Node: "h1", OriginalName: "db", Endpoints: []registry.Endpoint{{Addr: "10.0.0.7", Port: 80}}},
			{
				ID: "web2", OriginalID: "a\nb", Node: "n\n", Tags: []string{"t\r"},
				Version: "v\u2028", Locality: registry.Locality{Zone: "z\n"},
				Endpoints: []registry.Endpoint{{Name: "p\n", Addr: "a\n", Port: 80}},
				Meta:      map[string]string{"k\n": "v"}, TaggedAddrs: map[string]string{"wan": "w\n"},
			},
		} {
			r.put(refOf(in.ID).InstanceKey(), string(in.Encode()))
		}
		r.start()
		r.expect("web1 web h1 10.0.0.7 []  map[] map[] map[]10.0.0.7;web2 web n_ a_ [t_] v_ map[p_:80] map[zone:z_] map[]w_;web [t_];", "current")
	})
}
