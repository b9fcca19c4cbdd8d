package nix

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestCacheThatFails(t *testing.T) {
	failure := func(digit string) string {
		return "error: unable to download 'https://ann:pw@cache.test/a/" + strings.Repeat(digit, 32) + ".narinfo': HTTP error 502\n\n   response body:\n\n   <html>\n</html>"
	}
	if text := WithoutPages(failure("1") + "\n" + failure("2")); strings.Contains(text, "html") || strings.Count(text, "502") != 2 {
		t.Errorf("without the pages: %q", text)
	}
	if hint := HintOfCache(failure("1")).String(); !strings.Contains(hint, "https://cache.test/a ") || !strings.HasSuffix(hint, "--fallback") {
		t.Errorf("the hint is %q", hint)
	}
	if hint := HintOfCache("error: unable to download 'https://git.test/input.tar.gz': HTTP error 502"); hint != nil {
		t.Errorf("an input of a flake gets the hint %q", hint)
	}

	synctest.Test(t, func(t *testing.T) {
		warnings := make(chan string, 10)
		p := buildProgress{Client: New(Config{Events: func(e tfhosts.Event) { warnings <- e.Message }}), requests: map[int64]*time.Timer{}}
		p.message(levelWarning, "warning: "+failure("1")+"; retrying in 271 ms")
		p.message(levelWarning, "warning: "+failure("2")+"; retrying in 613 ms")
		p.read(`@nix {"action":"start","id":1,"type":101,"fields":["https://quick.test/nix-cache-info"]}`)
		p.read(`@nix {"action":"start","id":2,"type":101,"fields":["https://silent.test/nix-cache-info"]}`)
		p.read(`@nix {"action":"stop","id":1}`)
		time.Sleep(2 * cachePatience)
		if len(warnings) != 2 || !strings.Contains(<-warnings, "cache.test") || !strings.Contains(<-warnings, "silent.test") {
			t.Error("want one warning for the cache that fails, and one for the silent one")
		}
	})
}
