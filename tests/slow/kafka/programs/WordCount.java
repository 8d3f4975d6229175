// Counts the words of `lines` by their kind in `kinds`, for each minute, and each word in all.
// kafka_streams.py runs it. Its argument is a file of settings. Each line is a word, a space and
// some padding.

import java.time.Duration;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.TimeWindows;

void main(String[] arguments) throws IOException {
    var settings = new Properties();
    settings.load(new StringReader(Files.readString(Path.of(arguments[0]))));
    settings.put("application.id", "wordcount-app");
    settings.put("default.key.serde", Serdes.StringSerde.class);
    settings.put("default.value.serde", Serdes.StringSerde.class);

    var builder = new StreamsBuilder();
    KTable<String, String> kinds = builder.table("kinds");
    KStream<String, String> joined = builder.<String, String>stream("lines")
        .selectKey((_, line) -> line.substring(0, line.indexOf(' ')))
        .join(kinds, (_, kind) -> kind);
    joined.to("joined");
    joined.groupBy((_, kind) -> kind)
        .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofHours(1)))
        .count()
        .toStream()
        .map((at, count) -> KeyValue.pair(at.key() + " " + at.window().start(), count.toString()))
        .to("counts");
    // This store's changelog is cleaned. That of a window has an age limit instead.
    joined.groupByKey()
        .count(Materialized.as("totals"))
        .toStream()
        .mapValues(Object::toString)
        .to("totals");

    var streams = new KafkaStreams(builder.build(), settings);
    // Otherwise the next run would wait 45 s for the end of this one's session.
    var leave = CloseOptions.groupMembershipOperation(
        CloseOptions.GroupMembershipOperation.LEAVE_GROUP);
    Runtime.getRuntime().addShutdownHook(new Thread(() -> streams.close(leave)));
    streams.start();
}
