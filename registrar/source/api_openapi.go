package source

import (
	"net/http"
	"reflect"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/openapi"
	"github.com/musterhq/muster/registrar"
)

// DescribeAPI returns the OpenAPI paths and schemas of the routes of an [API], as JSON.
func DescribeAPI() []byte {
	schemas := openapi.Schemas{All: map[string]any{}, Scalars: map[reflect.Type]map[string]any{
		reflect.TypeFor[time.Duration](): {"type": "string", "description": `A duration, such as "10s".`},
		reflect.TypeFor[registrar.Port](): {
			"oneOf":       []map[string]any{{"type": "integer"}, {"type": "string"}},
			"description": `A TCP port, or a string such as "53/udp".`,
		},
	}}
	of := func(v any) map[string]any { return schemas.Of(reflect.TypeOf(v)) }

	return schemas.Document(of(httpx.ErrorBody{}), []openapi.Operation{
		{
			Method: http.MethodGet, Path: servicesPath, ID: "listAgentServices",
			Summary: "List this host's services", Response: of(hostServices{}),
		},
		{
			Method: http.MethodPut, Path: servicePath, ID: "registerAgentService",
			Summary: "Register a service that the agent checks and keeps registered",
			Request: of(registrar.ServiceConfig{}), Response: of(serviceInfo{}),
		},
		{
			Method: http.MethodDelete, Path: servicePath, ID: "deregisterAgentService",
			Summary: "Remove a service that was registered with the agent",
		},
		{
			Method: http.MethodGet, Path: presencePath, ID: "holdAgentPresence", Held: true,
			Summary: "Stay connected while the program runs; the service's checks probe when the connection ends",
		},
		{
			Method: http.MethodPut, Path: checkPath, ID: "reportAgentCheck",
			Summary: "Report the status of a ttl check", Request: of(checkUpdate{}),
		},
	}...)
}
