// This program uses client.go, which oapi-codegen generates from a member's OpenAPI document. Its
// argument is the member's URL. TestAGeneratedClientSpeaksToTheRegistry runs it.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
)

// must returns the response body, or exits with the member's error.
func must[T any](answer *T, refused *Problem, err error) *T {
	if err != nil {
		log.Fatal(err)
	}
	if answer == nil {
		log.Fatalf("refused: %+v", refused)
	}
	return answer
}

// done exits if a call without a response body failed.
func done(code int, refused *Problem, err error) {
	if err != nil || code != http.StatusNoContent {
		log.Fatalf("%d, %+v, %v", code, refused, err)
	}
}

func main() {
	ctx := context.Background()
	c, err := NewClientWithResponses(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	first, ttl, any := 0, int64(60), &[]string{"any"}
	registered, err := c.RegisterWithResponse(ctx, "web", "one", nil, Registration{
		Endpoints: []Endpoint{{Addr: "10.0.0.7", Port: 80}}, Tags: &[]string{"a", "b"}, Priority: &first, Ttl: &ttl,
	})
	grant := must(registered.JSON200, registered.JSONDefault, err)
	status, reason := "warning", "slow"
	reported, err := c.ReportHealthWithResponse(ctx, "web", "one", Report{Status: &status, Reason: &reason, Lease: &grant.Lease})
	done(reported.StatusCode(), reported.JSONDefault, err)
	by, period := "ann", int64(600)
	drained, err := c.DrainWithResponse(ctx, "web", "one", Decision{By: &by, For: &period})
	decision := must(drained.JSON200, drained.JSONDefault, err)

	found, err := c.FindServiceWithResponse(ctx, "web", &FindServiceParams{Tag: &[]string{"a", "b"}, Status: any, MinRev: decision.Rev})
	for _, i := range must(found.JSON200, found.JSONDefault, err).Instances {
		fmt.Println(i.Id, i.Status, i.Priority, *i.Override.By)
	}
	heard, err := c.AwaitHeardWithResponse(ctx, &AwaitHeardParams{Service: []string{"web"}, Rev: *decision.Rev})
	fmt.Println("late:", must(heard.JSON200, heard.JSONDefault, err).Late)
	refused, err := c.FindInstanceWithResponse(ctx, "web", "two", nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(refused.JSONDefault.Error)

	resumed, err := c.EndOverrideWithResponse(ctx, "web", "one", &EndOverrideParams{By: &by})
	done(resumed.StatusCode(), resumed.JSONDefault, err)
	renewed, err := c.RenewLeaseWithResponse(ctx, grant.Lease)
	must(renewed.JSON200, renewed.JSONDefault, err)
	left, err := c.EndLeaseWithResponse(ctx, grant.Lease)
	done(left.StatusCode(), left.JSONDefault, err)
}
