package consul

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestAnExternalServiceReadsBackAsWritten(t *testing.T) {
	inBothScopes(t, func(r *rig) {
		const (
			register = `PUT catalog/register {"Node":"ext","Address":"192.0.2.1",`
			http     = `"HTTP":"http://a/?full","Method":"POST","Header":{"A":["b","c"]},"TLSSkipVerify":true`
			notes    = `"Notes":"see http://wiki/?page=1"`
			ones     = `Weights":{"Passing":1,"Warning":1}`
		)
		r.do(register + `"Service":{"Service":"db","Port":1},"Checks":[` +
			`{"Name":"own","ServiceID":"db",` + notes + `,"Definition":{` + http + `,"Interval":"60s","Timeout":""}},` +
			`{"Name":"node","Definition":{"tcp":"a:1","Timeout":1000000000}}]}`).is(200)
		r.do(register + `"Check":{"Name":"bare"}}`).is(200) // rewrites the others from their stored form
		r.do(register + `"Check":{"Name":"bad","Definition":{"Interval":"soon"}}}`).is(400)

		for _, route := range []string{"health/service/db", "health/node/ext", "health/state/any"} {
			r.do("GET "+route).is(200, notes, `"Definition":{`+http+`,"Interval":"1m0s"}`,
				`"Definition":{"TCP":"a:1","Timeout":"1s"}`, `"Definition":{}`, `!"Definition":null`)
		}
		r.do("GET health/node/ext?filter=Definition.Method==POST").is(200, `"own"`, `!"bare"`)
		for _, route := range []string{"catalog/service/db", "catalog/node/ext", "health/service/db"} {
			r.do("GET "+route).is(200, ones)
		}

		// A load balancer must not starve the external instance beside one of an agent.
		r.do(`PUT agent/service/register {"Name":"db","Port":2}`).is(200)
		r.pass(time.Second)
		r.do("GET health/service/db").is(200, `"Port":2`, "!"+ones)
		r.do("GET catalog/service/db").is(200, ones)
	})
}

func TestTheCredentialsOfAnExternalCheckAreNeverStored(t *testing.T) {
	inBubble(t, func(r *rig) {
		const check = `"Name":"http://u:hush@a/","Notes":"http://a/?token=hush",` +
			`"Output":"HTTP GET http://a/?token=hush: 200 OK","Definition":{` +
			`"HTTP":"http://u:hush@a/?full=1&token=hush","GRPC":"u:hush@a:1","Body":"password=hush",` +
			`"Header":{"Authorization":["Bearer hush"],"X-Env":["live"]},"ScriptArgs":["mysql","-phush"]}`
		r.do(`PUT catalog/register {"Node":"ext","Address":"192.0.2.1","Service":{"Service":"db","Port":1},"Checks":[` +
			`{"CheckID":"own","ServiceID":"db",` + check + `},{"CheckID":"node",` + check + `}]}`).is(200)

		r.do("GET health/service/db").is(200, "!hush", "http://…@a/?full=1", `"Authorization":["…"],"X-Env":["live"]`)
		for _, kv := range must.Get(r.direct.Get(r.Context(), "/", sdk.WithPrefix())).KVs {
			if strings.Contains(string(kv.Value), "hush") {
				r.Errorf("%s holds a credential: %s", kv.Key, kv.Value)
			}
		}
	})
}
