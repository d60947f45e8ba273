// What rueidis does with a store. The address is host:port.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/redis/rueidis"
)

// A loaded machine may be slow; nothing here is about speed.
const patience = time.Minute

func check(found, expected any, err error, what string) {
	if err != nil || fmt.Sprint(found) != fmt.Sprint(expected) {
		fmt.Printf("%s: found %v (%v), expected %v\n", what, found, err, expected)
		os.Exit(1)
	}
}

func values(client rueidis.Client) {
	ctx := context.Background()
	build := client.B
	check(nil, nil, client.Do(ctx, build().Set().Key("k010").Value("one").ExSeconds(1000).Build()).Error(), "SET")
	found, err := client.Do(ctx, build().Get().Key("k010").Build()).ToString()
	check(found, "one", err, "GET")
	left, err := client.Do(ctx, build().Ttl().Key("k010").Build()).AsInt64()
	check(left > 900 && left <= 1000, true, err, "TTL")
	missing := client.Do(ctx, build().Get().Key("none").Build()).Error()
	check(rueidis.IsRedisNil(missing), true, nil, "a missing key")
	sum, err := client.Do(ctx, build().Incrby().Key("k011").Increment(5).Build()).AsInt64()
	check(sum, 5, err, "INCRBY")

	// A pipeline over all regions.
	commands := make(rueidis.Commands, 0, 400)
	for number := range 200 {
		key := fmt.Sprintf("k%03d", number)
		commands = append(commands,
			build().Set().Key(key).Value(key).Build(), build().Get().Key(key).Build())
	}
	for at, answer := range client.DoMulti(ctx, commands...) {
		check(nil, nil, answer.Error(), "a pipeline")
		if at%2 == 1 {
			found, err := answer.ToString()
			check(found, fmt.Sprintf("k%03d", at/2), err, "a pipeline")
		}
	}
	several, err := client.Do(ctx, build().Mget().Key("k000", "none", "k199").Build()).AsStrSlice()
	check(several, []string{"k000", "", "k199"}, err, "MGET")
	removed, err := client.Do(ctx, build().Del().Key("k000", "none", "k199").Build()).AsInt64()
	check(removed, 2, err, "DEL")
}

func transactions(client rueidis.Client) {
	ctx := context.Background()
	check(nil, nil, client.Do(ctx, client.B().Set().Key("k021").Value("1").Build()).Error(), "SET")
	attempt := func(disturb bool) (answers []rueidis.RedisMessage, err error) {
		err = client.Dedicated(func(own rueidis.DedicatedClient) error {
			watched := own.Do(ctx, own.B().Watch().Key("k021").Build())
			check(nil, nil, watched.Error(), "WATCH")
			if disturb {
				changed := client.Do(ctx, client.B().Incr().Key("k021").Build())
				check(nil, nil, changed.Error(), "INCR")
			}
			all := own.DoMulti(ctx,
				own.B().Multi().Build(),
				own.B().Incr().Key("k021").Build(),
				own.B().Get().Key("k021").Build(),
				own.B().Exec().Build())
			answers, err = all[3].ToArray()
			return err
		})
		return answers, err
	}
	answers, err := attempt(false)
	check(len(answers), 2, err, "a transaction")
	sum, err := answers[0].AsInt64()
	check(sum, 2, err, "a transaction")
	_, err = attempt(true)
	check(rueidis.IsRedisNil(err), true, nil, "a watched key was changed")
}

func main() {
	option := rueidis.ClientOption{
		InitAddress:      []string{os.Args[1]},
		ConnWriteTimeout: patience,
	}
	client, err := rueidis.NewClient(option)
	check(nil, nil, err, "a connection")
	defer client.Close()
	values(client)
	transactions(client)
	fmt.Println("rueidis: all answers were right")
}
