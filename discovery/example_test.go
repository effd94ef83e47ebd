package discovery_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
)

func ExampleServe() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	l, err := net.Listen("tcp", ":8080")
	if err != nil {
		log.Fatal(err)
	}
	if err := discovery.Serve(ctx, c, discovery.Instance{Svc: "web"}, l, &http.Server{}); err != nil {
		log.Fatal(err)
	}
}

func ExampleInstance_Validate() {
	i := discovery.Instance{ID: "h12-web", Svc: "web", Endpoints: []discovery.Endpoint{{Name: "http", Addr: "0.0.0.0", Port: 8080}}}
	i.Normalize()
	fmt.Println(i.Validate(discovery.Naming{}))
	// Output:
	// endpoints[0].addr: "0.0.0.0" is the unspecified address: use the address that clients connect to, not the listen address
}

func ExampleInstance_Encode() {
	i := discovery.Instance{ID: "h12-web", Svc: "web", Endpoints: []discovery.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 8080}}}
	i.Normalize()
	fmt.Println(i.Ref().InstanceKey())
	fmt.Println(string(i.Encode()))
	// Output:
	// /muster/v1/inst/default/web/h12-web
	// {"id":"h12-web","ns":"default","svc":"web","endpoints":[{"name":"http","proto":"tcp","addr":"10.0.0.7","port":8080}],"weight":100,"warn_weight":10,"priority":10,"state":"UP"}
}
