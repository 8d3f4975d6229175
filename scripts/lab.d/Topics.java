// The Kafka client of `scripts/lab topics`: Topics.java BROKERS TOPICS STEP [PID]

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

static final int PARTITIONS = 4;
static final int RECORDS = 10;
static final int BUSY = 100;
static final int PATIENCE_MS = 600_000;
static final String VALUE = "x".repeat(100);

String brokers;
List<TopicPartition> all = new ArrayList<>();

KafkaProducer<String, String> producer(Map<String, Object> more) {
    var settings = new HashMap<>(more);
    settings.put("bootstrap.servers", brokers);
    return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
}

ProducerRecord<String, String> recordFor(TopicPartition place) {
    return new ProducerRecord<>(place.topic(), place.partition(), null, VALUE);
}

double since(long began) {
    return (System.nanoTime() - began) / 1e9;
}

/// Creates all topics with one call, beside a producer that never retries.
/// Returns the seconds, that producer's failed records, and its longest wait.
String create() throws Exception {
    try (var admin = Admin.create(Map.of("bootstrap.servers", brokers));
            var beside = producer(Map.of("retries", 0, "enable.idempotence", false))) {
        admin.createTopics(List.of(new NewTopic("beside", 3, (short) 3))).all().get();
        Thread.sleep(2_000);
        beside.send(new ProducerRecord<>("beside", VALUE)).get();
        var topics = all.stream().filter(it -> it.partition() == 0)
                .map(it -> new NewTopic(it.topic(), PARTITIONS, (short) 3)).toList();
        AtomicLong failed = new AtomicLong(), longest = new AtomicLong();
        long began = System.nanoTime();
        var created = admin.createTopics(topics, new CreateTopicsOptions().timeoutMs(PATIENCE_MS)).all();
        for (int count = 0; !created.isDone(); count++) {
            long sent = System.nanoTime();
            beside.send(new ProducerRecord<>("beside", count % 3, null, VALUE), (_, error) -> {
                failed.addAndGet(error == null ? 0 : 1);
                longest.accumulateAndGet(System.nanoTime() - sent, Math::max);
            });
            Thread.sleep(1);
        }
        created.get();
        double seconds = since(began);
        beside.flush();
        return seconds + " " + failed + " " + longest.get() / 1e9;
    }
}

/// Appends so many records to each partition, each in a batch of its own.
void fill(KafkaProducer<String, String> producer, int records) throws Exception {
    for (int round = 0; round < records; round++) {
        for (var sent : all.stream().map(it -> producer.send(recordFor(it))).toList()) {
            sent.get();
        }
    }
}

/// Kills a process under load. Returns the seconds until the busy partitions have all taken a later
/// record, and until all partitions have.
String kill(long pid) throws Exception {
    int step = Math.max(1, all.size() / BUSY);
    var busy = IntStream.range(0, Math.min(BUSY, all.size()))
            .mapToObj(it -> all.get(it * step + it % step)).toList();
    try (var loading = producer(Map.of()); var probing = producer(Map.of())) {
        fill(probing, 1);
        var waiting = ConcurrentHashMap.<TopicPartition>newKeySet();
        var goesOn = new AtomicBoolean(true);
        var load = Thread.ofPlatform().start(() -> {
            while (goesOn.get()) {
                for (var place : busy) {
                    boolean isAwaited = waiting.contains(place);
                    loading.send(recordFor(place), (_, error) -> {
                        if (isAwaited && error == null) {
                            waiting.remove(place);
                        }
                    });
                }
                LockSupport.parkNanos(100_000_000);
            }
        });
        Thread.sleep(10_000);
        ProcessHandle.of(pid).orElseThrow().destroyForcibly();
        long began = System.nanoTime();
        Thread.sleep(50);
        waiting.addAll(busy);
        while (!waiting.isEmpty() && since(began) * 1000 < PATIENCE_MS) {
            Thread.sleep(10);
        }
        double busySeconds = since(began);
        fill(probing, 1);
        double allSeconds = since(began);
        goesOn.set(false);
        load.join();
        return busySeconds + " " + allSeconds;
    }
}

/// Reads all partitions to their ends. Returns the fewest records in one, and the sum.
String read() {
    var settings = Map.<String, Object>of("bootstrap.servers", brokers, "max.poll.records", 10_000);
    try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
        consumer.assign(all);
        consumer.seekToBeginning(all);
        long wanted = consumer.endOffsets(all).values().stream().mapToLong(it -> it).sum();
        var counts = new HashMap<TopicPartition, Integer>();
        long began = System.nanoTime(), sum = 0;
        while (sum < wanted && since(began) * 1000 < PATIENCE_MS) {
            for (var found : consumer.poll(Duration.ofSeconds(1))) {
                counts.merge(new TopicPartition(found.topic(), found.partition()), 1, Integer::sum);
                sum += found.value().equals(VALUE) ? 1 : 0;
            }
        }
        return all.stream().mapToInt(it -> counts.getOrDefault(it, 0)).min().orElse(0) + " " + sum;
    }
}

void main(String[] arguments) throws Exception {
    brokers = arguments[0];
    for (int place = 0; place < PARTITIONS * Integer.parseInt(arguments[1]); place++) {
        all.add(new TopicPartition("topic-" + place / PARTITIONS, place % PARTITIONS));
    }
    switch (arguments[2]) {
        case "create" -> IO.println(create());
        case "fill" -> {
            try (var producer = producer(Map.of())) {
                fill(producer, RECORDS);
            }
        }
        case "kill" -> IO.println(kill(Long.parseLong(arguments[3])));
        case "read" -> IO.println(read());
        default -> throw new IllegalArgumentException(arguments[2]);
    }
}
