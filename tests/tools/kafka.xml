<!-- The jars of the Kafka broker. Maven copies them with their dependencies. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>ostraka</groupId>
  <artifactId>test-kafka</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>4.4.0</version>
    </dependency>
  </dependencies>
</project>
