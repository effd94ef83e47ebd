package budget

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestUploadsThatWaitAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, body := New(3<<20), strings.Repeat("x", 2*Small)
		upload := func(account string) int {
			w, q := httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "/", strings.NewReader(body))
			b.Serve(w, q, Policy{Account: account}, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			return w.Code
		}
		holds := []*Hold{b.Inbound().Open("a", nil), b.Inbound().Open("a", nil)}
		for _, h := range holds {
			h.Charge(1 << 20)
		}
		for range maxUploads {
			go func() {
				if code := upload("a"); code != http.StatusOK {
					t.Errorf("a waiting upload got %d", code)
				}
			}()
		}
		synctest.Wait()
		start := time.Now()
		if more, other := upload("a"), upload("b"); more != http.StatusTooManyRequests || other != http.StatusOK || time.Since(start) != 0 {
			t.Errorf("a further upload got %d, and another account's %d, after %v", more, other, time.Since(start))
		}
		for _, h := range holds {
			h.Close()
		}
		synctest.Wait()
	})
}
