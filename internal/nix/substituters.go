package nix

import (
	"regexp"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// fileOfCache matches the address of a file in a binary cache. Its groups are the scheme, and the cache without a password.
const fileOfCache = `(https?://)(?:[^/\s']*@)?([^\s']+?)/(?:\w{32}\.narinfo|nix-cache-info|nar/[^\s']+)`

var (
	cacheRequest = regexp.MustCompile(`^` + fileOfCache + `$`)
	cacheFailure = regexp.MustCompile(`unable to download '` + fileOfCache + `': ([^;\n]*)`)
	// responseBody matches the page of a server in the output of Nix, up to the next message.
	responseBody = regexp.MustCompile(`(?s)\s*response body:.*?(\n(?:error|warning)\b|$)`)
)

// cachePatience is how long a cache may take for a small file before the user hears about it. Nix waits five times five minutes, without a word.
const cachePatience = 15 * time.Second

// WithoutPages removes the error pages of servers from the output of Nix.
func WithoutPages(text string) string { return responseBody.ReplaceAllString(text, "$1") }

// HintOfCache returns what to do if the output of Nix shows that a binary cache has failed, or nil.
func HintOfCache(output string) tfhosts.Hint {
	m := cacheFailure.FindStringSubmatch(output)
	if m == nil {
		return nil
	}
	return tfhosts.Advise("the binary cache "+m[1]+m[2]+" fails; to use your other caches and build the rest, add", tfhosts.Flag("--fallback"))
}

// warnOfSilence warns about the cache of a request, unless the returned timer is stopped in time. It returns nil for other downloads.
func (c *Client) warnOfSilence(address string) *time.Timer {
	m := cacheRequest.FindStringSubmatch(address)
	if m == nil || strings.Contains(address, "/nar/") { // a package may be large
		return nil
	}
	return time.AfterFunc(cachePatience, func() {
		giveUp := tfhosts.Flag("--fallback", "--option", "connect-timeout", "5", "--option", "stalled-download-timeout", "5")
		c.warnOnce("the binary cache "+m[1]+m[2]+" is slow or does not answer", tfhosts.Advise("to go on without it, press Ctrl-C and add", giveUp)...)
	})
}
