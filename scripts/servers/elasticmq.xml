<!-- The jars of ElasticMQ; see elasticmq.sh. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>outbox</groupId>
  <artifactId>elasticmq-for-tests</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.elasticmq</groupId>
      <artifactId>elasticmq-server_2.13</artifactId>
      <version>${elasticmq.version}</version>
    </dependency>
  </dependencies>
</project>
