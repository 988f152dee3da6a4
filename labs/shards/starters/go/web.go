// HTTP for a server and for its calls to other servers. Each request is handled in a goroutine of its own.

package main

import (
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// An idle connection may lead to a server that has lost power since, so each call opens a new one.
var caller = http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

// serve calls handle with the method, the parts of the path, the query and the body of each whole request.
func serve(address string, handle func(string, []string, url.Values, string) (int, string)) error {
	return http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler) // The sender has crashed.
		}
		status, text := handle(r.Method, strings.Split(r.URL.Path, "/")[1:], r.URL.Query(), string(body))
		w.WriteHeader(status)
		io.WriteString(w, text)
	}))
}

// post returns the answer of another server. After an error, the request may have arrived, or may still arrive.
func post(address, path, body string) (int, string, error) {
	response, err := caller.Post("http://"+address+path, "text/plain", strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, string(text), err
}
