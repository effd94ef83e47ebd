package folderapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

func TestASecondRequestWaitsAndIsThenRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &api{turns: fairshare.NewUserGate(1)}
		leave, err := a.awaitTurn(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		if _, err = a.awaitTurn(t.Context()); err == nil || time.Since(start) != turnWait {
			t.Fatalf("got %v after %v, want a refusal after %v", err, time.Since(start), turnWait)
		}
		w := httptest.NewRecorder()
		route{}.Refuse(w, nil, httpstatus.Of(err), err)
		if w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") == "" || !strings.Contains(w.Body.String(), "folder.busy") {
			t.Errorf("got %d, %v and %s", w.Code, w.Header(), w.Body)
		}
		time.AfterFunc(turnWait/2, leave)
		if _, err := a.awaitTurn(t.Context()); err != nil {
			t.Errorf("the first request ended in time, but the next got %v", err)
		}
	})
}
