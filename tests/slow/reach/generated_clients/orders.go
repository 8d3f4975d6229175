// Uses the generated Go client at the gateway of this URL. Orders.java does the same.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	// The generator's default name.
	client "github.com/GIT_USER_ID/GIT_REPO_ID"
)

const (
	records = 100
	shards  = 3
	// It does not fit 32 bits.
	retentionBytes = 1 << 40
)

func check(holds bool, what string, found any) {
	if !holds {
		log.Fatalf("wrong %s: %+v", what, found)
	}
}

func must[T any](answer T, _ *http.Response, err error) T {
	if refusal, ok := err.(*client.GenericOpenAPIError); ok {
		log.Fatalf("%v: %s", err, refusal.Body())
	}
	check(err == nil, "answer", err)
	return answer
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	config := client.NewConfiguration()
	config.Servers = client.ServerConfigurations{{URL: os.Args[1]}}
	api := client.NewAPIClient(config).DefaultAPI

	settings := client.NewStreamSettings()
	settings.SetShards(shards)
	settings.SetRetentionBytes(retentionBytes)
	stream := must(api.CreateStream(ctx, "orders").StreamSettings(*settings).Execute())
	check(stream.GetRetentionBytes() == retentionBytes, "stream", stream)
	check(stream.RetentionAgeS.Get() == nil, "stream", stream)

	appendAll(ctx, api)
	ends := work(ctx, api)
	for _, shard := range must(api.StreamListShards(ctx, "orders").Execute()) {
		check(shard.GetEnd() == ends[shard.Shard], "end", shard)
	}
	lines := must(api.StreamReadAll(ctx, "orders").Execute())
	check(strings.Count(lines, "\n") == records, "lines", lines)

	_, _, err := api.GetStream(ctx, "missing").Execute()
	refusal := err.(*client.GenericOpenAPIError).Model().(client.Error)
	check(refusal.Error == "not_found", "error", refusal)
}

// The answer has one form for a single shard, and another for several.
func appendAll(ctx context.Context, api *client.DefaultAPIService) {
	request := api.StreamAppendByKey(ctx, "orders")
	one := must(request.Key("0").Body("café 0\n").Execute())
	check(one.Records == 1 && one.GetEnd() == 1, "append", one)
	lines := ""
	for number := 1; number < records; number++ {
		lines += fmt.Sprintf(`{"key":"%d","value":"café %d"}`+"\n", number, number)
	}
	rest := must(request.Format("json").Body(lines).Execute())
	check(rest.Records == records-1 && len(rest.Shards) == shards, "append", rest)
}

// Receives each record once, and leaves. Returns the next offset of each shard.
func work(ctx context.Context, api *client.DefaultAPIService) (ends [shards]int64) {
	request, seen := client.NewWorkerRequest(), map[string]bool{}
	for len(seen) < records {
		receive := api.StreamReceive(ctx, "orders", "billing").WaitS(1).LeaseS(60)
		answer := must(receive.WorkerRequest(*request).Execute())
		for _, record := range answer.Records {
			check(record.Value == "café "+record.Key && !seen[record.Key], "value", record)
			check(record.Offset == ends[record.GetShard()], "offset", record)
			check(time.Since(time.UnixMicro(record.Timestamp)).Abs() < time.Hour, "time", record)
			seen[record.Key] = true
			ends[record.GetShard()]++
		}
		request.SetToken(answer.Token)
	}
	left := must(api.StreamLeave(ctx, "orders", "billing").WorkerRequest(*request).Execute())
	check(len(left.Notices) == 0, "notices", left)
	return ends
}
